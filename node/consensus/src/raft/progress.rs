//! Runs on the leader, and warns the operator if the log commits nothing or if a voter stores no new entries.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use pando_protocol::human;
use pando_protocol::ids::NodeName;
use tokio::time::Instant;

use super::Raft;
use super::types::moment;
use crate::control::Control;
use crate::troubles::{TroubleKind, Troubles};

/// The commit index, or a voter's last stored index, counts as stuck if it should advance but has not for this long.
const STUCK_AFTER: Duration = Duration::from_secs(3);
const CHECK_EVERY: Duration = Duration::from_millis(500);

/// Reports a stalled log and lagging voters while this node leads. It returns when Raft has ended.
pub async fn watch(raft: Raft, control: Control, troubles: Troubles) {
    let mut server_metrics = raft.server_metrics();
    let mut progress = Progress::default();
    loop {
        let leads = server_metrics.borrow_and_update().state.is_leader();
        // If its disk hangs, a deposed leader still believes that it leads. What it sees then is no longer true.
        let is_current = leads && !control.has_missed_election(&troubles.detours);
        let (stalled, behind) = if is_current {
            progress.check(&raft, &control)
        } else {
            Default::default()
        };
        troubles.set(
            TroubleKind::LogStalled,
            stalled.map(|message| (control.own.clone(), message)),
        );
        troubles.set(TroubleKind::VoterBehind, behind);
        if leads {
            tokio::time::sleep(CHECK_EVERY).await;
        } else if server_metrics.changed().await.is_ok() {
            progress = Progress::default();
        } else {
            return;
        }
    }
}

#[derive(Default)]
struct Progress {
    committed: Position,
    voters: BTreeMap<NodeName, Position>,
}

impl Progress {
    fn check(&mut self, raft: &Raft, control: &Control) -> (Option<String>, Vec<(NodeName, String)>) {
        let metrics = raft.metrics().borrow_watched().clone();
        let nodes = control.published.borrow().cluster.nodes.clone();
        let own = &control.own;
        let last = metrics.last_log_index.unwrap_or(0);
        let committed = metrics.local_committed.map_or(0, |id| id.index);
        let stalled = self.committed.stuck_for(committed, committed < last);
        let stalled = stalled.map(|time| format!("the leader {own} has committed nothing for {time}"));

        let membership = metrics.membership_config.membership();
        let mut before = std::mem::take(&mut self.voters);
        let mut behind = Vec::new();
        for id in membership.voter_ids().filter(|id| *id != metrics.id) {
            let Some((name, voter)) = membership
                .get_node(&id)
                .and_then(|voter| Some((voter.name.clone()?, voter)))
            else {
                continue;
            };
            // Skip a voter without a session. Operators already see that node as down, so a warning about its log would
            // add nothing.
            if nodes.get(&name).is_none_or(|node| node.current.is_none()) {
                continue;
            }
            let stored = metrics
                .replication
                .as_ref()
                .and_then(|all| *all.get(&id)?)
                .map_or(0, |id| id.index);
            let acked = metrics.heartbeat.as_ref().and_then(|all| *all.get(&id)?);
            let is_silent = acked.is_none_or(|acked| moment(*acked).elapsed() > CHECK_EVERY * 2);
            let mut position = before.remove(&name).unwrap_or_default();
            if let Some(time) = position.stuck_for(stored, stored < last || is_silent) {
                let message = match is_silent {
                    true => format!(
                        "the voter {name} gets no log: {own} has not reached it at {} for {time}",
                        voter.address
                    ),
                    false => format!("the voter {name} answers, but has stored no new log entry for {time}"),
                };
                behind.push((name.clone(), message));
            }
            self.voters.insert(name, position);
        }
        (stalled, behind)
    }
}

/// Tracks a log index that should advance: its last value, and since when it has had that value.
#[derive(Default)]
struct Position(Option<(u64, Instant)>);

impl Position {
    /// Records the current `index`, and returns for how long it has been stuck, as text. Returns `None` if it has
    /// advanced recently or if `should_move` is false.
    fn stuck_for(&mut self, index: u64, should_move: bool) -> Option<String> {
        self.0.take_if(|(known, _)| *known != index || !should_move);
        if !should_move {
            return None;
        }
        let (_, since) = *self.0.get_or_insert((index, Instant::now()));
        let time = since.elapsed();
        (time >= STUCK_AFTER).then(|| human::millis(time.as_secs() * 1_000))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_log_index_counts_as_stuck_only_if_it_should_advance_and_does_not() {
        let mut position = Position::default();
        for (index, should_move, is_stuck) in [
            (1, false, false),
            (1, true, false),
            (1, true, true),
            (2, true, false),
            (2, true, true),
            (2, false, false),
        ] {
            assert_eq!(
                position.stuck_for(index, should_move).is_some(),
                is_stuck,
                "{index}, {should_move}"
            );
            tokio::time::sleep(STUCK_AFTER).await;
        }
    }
}
