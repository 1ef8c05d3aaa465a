//! Moves leadership to another voter.

use std::collections::BTreeMap;

use pando_node_consensus::control::{Control, Leadership, Urgency};
use pando_protocol::ids::NodeName;
use pando_protocol::message::{Answer, Reply};
use pando_protocol::rejection::Rejection;

use crate::Api;

/// A transfer is tried in at most this many terms, because each election holds up all writes.
const MOST_TRIES: usize = 2;

impl Api {
    /// Passes on the leadership of this node.
    pub(crate) async fn transfer_here(&self, control: &Control, to: Option<NodeName>) -> Answer {
        let moved = control.transfer(to.clone(), Urgency::of(&self.troubles)).await;
        moved
            .map(|leader| Reply::Transferred { leader })
            .map_err(|why| refusal(self.own.clone(), to, why))
    }
}

/// The result of a transfer whose answer was lost. Returns `None` if the leader that `now` names should be asked.
///
/// `asked` holds the leader of each term in which the transfer may have begun.
pub(crate) fn result_without_answer(
    now: &Leadership,
    to: Option<&NodeName>,
    asked: &BTreeMap<u64, NodeName>,
) -> Option<Answer> {
    // Without an election, the leader is still the one that did not answer. It may be dead.
    let (_, last_asked) = asked.last_key_value().filter(|(term, _)| **term < now.term)?;
    let leader = now.leader.as_ref()?.name.clone();
    if to.map_or(leader != *last_asked, |to| leader == *to) {
        return Some(Ok(Reply::Transferred { leader }));
    }
    let (winner, target) = to.map_or(("it", "the other voters are".into()), |to| {
        (leader.as_str(), format!("{to} is"))
    });
    let why = format!(
        "{winner} won the election after {MOST_TRIES} tries: check with `pando cluster status` that {target} up and not \
         behind, and try again"
    );
    (asked.len() >= MOST_TRIES).then(|| Err(refusal(leader, to.cloned(), why)))
}

fn refusal(leader: NodeName, to: Option<NodeName>, why: String) -> Rejection {
    match to {
        Some(to) => Rejection::NotTransferred { to, why },
        None => Rejection::WrongNodeState {
            node: leader,
            why: format!("could not pass on leadership: {why}"),
        },
    }
}
