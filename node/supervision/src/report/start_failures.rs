//! Lists the programs that the nodes have recently failed to start.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pando_protocol::ids::{NodeName, Path};
use pando_protocol::view::StartFailure;

use crate::state::cluster::{Body, Member};
use crate::state::text::millis;

/// The most reasons that are listed for one node, so that an answer stays small.
const SHOWN: usize = 10;

/// The failed starts of these members that still count at `now`, by node.
pub(super) fn start_failures<'a>(
    members: impl Iterator<Item = (&'a Path, &'a Arc<Member>)>,
    now: Duration,
) -> BTreeMap<&'a NodeName, Vec<StartFailure>> {
    let mut found = BTreeMap::<_, Vec<StartFailure>>::new();
    for (path, member) in members {
        let Body::Process(process) = &member.body else { continue };
        for (node, refusal) in process.refusals.iter().filter(|(_, refusal)| refusal.count_at(now) > 0) {
            let since_ms = millis(now.saturating_sub(refusal.at) + refusal.failing_for);
            let avoided_for_ms = millis(refusal.penalty_left(now));
            let rows = found.entry(node).or_default();
            if let Some(row) = rows.iter_mut().find(|row| row.why == refusal.why) {
                row.children += 1;
                row.since_ms = row.since_ms.max(since_ms);
                row.avoided_for_ms = row.avoided_for_ms.max(avoided_for_ms);
            } else if rows.len() < SHOWN {
                let node = node.clone();
                let path = path.clone();
                let why = refusal.why.clone();
                rows.push(StartFailure {
                    node,
                    path,
                    children: 1,
                    why,
                    since_ms,
                    avoided_for_ms,
                });
            }
        }
    }
    found
}
