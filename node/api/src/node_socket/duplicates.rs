//! Finds the status of each duplicate message if several requests of a child share one write.
//! The cluster counts only the states of all of them.

use std::collections::BTreeSet;

use pando_protocol::ids::Path;
use pando_protocol::mail::{Duplicates, Letters, Sent};
use pando_protocol::message::{Call, Found, Freshness, Query, Reply};

use crate::Api;

/// The numbers of the dead letters among the known ids, unless the counts already tell them. The write has succeeded,
/// so a read that fails only leaves the set incomplete.
pub(super) async fn find_dead(api: &Api, of: &Path, sent: &Sent) -> BTreeSet<u64> {
    let mut dead = BTreeSet::new();
    if sent.duplicates.dead == 0 || sent.duplicates.dead == sent.known.len() as u64 {
        return dead;
    }
    let letters = Letters {
        ids: sent.known.iter().map(|known| format!("#{}", known.number)).collect(),
        ..Letters::default()
    };
    loop {
        let query = Query::DeadLetters {
            of: of.clone(),
            letters: letters.clone(),
            after: dead.last().copied().unwrap_or(0),
            limit: u32::MAX,
            whole: false,
        };
        let freshness = Freshness::Linearizable;
        let answer = api.own_reply(Call::Read { query, freshness }).await;
        let Ok(Reply::Found {
            found: Found::DeadLetters { letters: page, total },
            ..
        }) = answer
        else {
            return dead;
        };
        dead.extend(page.iter().map(|letter| letter.number));
        if page.is_empty() || dead.len() as u64 >= total {
            return dead;
        }
    }
}

/// Counts one known id. All counts are zero if it is no dead letter and the known ids are in different states.
pub(super) fn state_of_one(sent: &Sent, is_dead: bool) -> Duplicates {
    let is_all = |count: u64| count == sent.known.len() as u64;
    Duplicates {
        waiting: is_all(sent.duplicates.waiting).into(),
        in_flight: is_all(sent.duplicates.in_flight).into(),
        done: is_all(sent.duplicates.done).into(),
        dead: (is_dead || is_all(sent.duplicates.dead)).into(),
        scheduled: is_all(sent.duplicates.scheduled).into(),
    }
}
