//! Bounds the time for applying one log entry.
//! Commands that touch many members or messages go into entries of their own.

use pando_protocol::deploy::PlannedChange;
use pando_protocol::ids::{NodeName, Path, TreeName};
use pando_protocol::mail::{Letters, WorkerResult};
use pando_protocol::operation::Operation;
use pando_protocol::session::Observation;
use pando_protocol::spec::MAX_MEMBERS;
use pando_supervision::{Cluster, Command};

use crate::admission::members;

/// The most tree members that the commands of one log entry may touch together. It equals the largest size of a tree.
const MOST: u64 = MAX_MEMBERS as u64;
/// The number of messages that take about as long to apply as a change to one tree member. It converts the cost of
/// commands with messages into the same unit as the others.
const MESSAGES_A_MEMBER: u64 = 8;

/// Counts how many commands from the front of `commands` can share one log entry without making it slow to apply. The
/// first command always counts, however costly it is.
pub fn fitting<'c>(cluster: &Cluster, commands: impl Iterator<Item = &'c Command>) -> usize {
    let mut sum = 0;
    let fits = |(position, command): &(usize, &Command)| {
        sum += effort(cluster, command);
        *position == 0 || sum <= MOST
    };
    commands.enumerate().take_while(fits).count()
}

/// Estimates the cost of applying a command, as the number of tree members that it touches.
fn effort(cluster: &Cluster, command: &Command) -> u64 {
    let of_tree = |tree: &TreeName| cluster.trees.get(tree).map_or(1, |spec| members(&spec.root));
    let at = |path: &Path| {
        cluster
            .supervisor(path)
            .map_or(1, |own| of_tree(&path.tree()).max(own.children.len() as u64))
    };
    let on = |node: &NodeName| {
        cluster.nodes.get(node).map_or(1, |node| {
            node.sessions
                .values()
                .map(|session| session.assigned.len() as u64)
                .sum()
        })
    };
    let of_letters = |letters: &Letters| {
        if letters.ids.is_empty() {
            MOST
        } else {
            letters.ids.len() as u64
        }
    };
    let change = match command {
        Command::Write(write) => &write.change,
        Command::EndSession { node, .. } => return on(node),
        Command::EndSessions(sessions) => return sessions.iter().map(|(node, ..)| on(node)).sum(),
        Command::NoteLate(sessions) => return sessions.len() as u64,
        Command::GrantSession(request) | Command::GrantKnownSession { request, .. } => {
            return on(&request.node) + cluster.waiting_after_loss_of(&request.node).count() as u64;
        }
        Command::SkipNumbers(_) => return MOST,
        Command::SendDue { .. } => return MOST / 4,
        Command::Observe {
            observation: Observation::Settled(all),
            ..
        } => {
            let follow_ups = |word: &WorkerResult| {
                if let WorkerResult::DoneWith(effects) = word {
                    effects.follow_ups.len()
                } else {
                    0
                }
            };
            return all.iter().map(|one| 1 + follow_ups(&one.word) as u64).sum::<u64>() / MESSAGES_A_MEMBER;
        }
        Command::Tick
        | Command::AdviseLease(_)
        | Command::RestartCountdowns
        | Command::Penalize { .. }
        | Command::NoteLease(_)
        | Command::NoteMailCapacity(_)
        | Command::TrimResults(_)
        | Command::NoteCommitTime(_)
        | Command::Observe { .. }
        | Command::RaiseRules(_)
        | Command::Stand(_)
        | Command::Identify(_)
        | Command::NodeKnows { .. } => return 1,
    };
    match change.operation() {
        Operation::Apply(spec, _) => members(&spec.root).max(of_tree(&spec.name)),
        Operation::OnDemand(_) => 1,
        Operation::Job(path, _) => at(path),
        Operation::Planned(PlannedChange::Move(moves)) => moves.len() as u64,
        Operation::Planned(PlannedChange::FilesFetched { runs, .. }) => runs.len() as u64,
        Operation::Revert { .. } | Operation::Planned(_) => MOST,
        Operation::Delete(tree, _) => of_tree(tree),
        Operation::Start(path) | Operation::Stop(path) | Operation::Restart(path) | Operation::Quarantine(path) => {
            at(path)
        }
        Operation::Scale { pool, count } => at(pool).max(u64::from(count)),
        Operation::Drain(node) | Operation::Undrain(node) | Operation::RemoveNode { node, .. } => on(node),
        Operation::Send { messages, .. } => messages.len() as u64 / MESSAGES_A_MEMBER,
        Operation::Redrive { letters, .. } | Operation::PurgeDead { letters, .. } => of_letters(letters),
        Operation::SetStates { states, .. } => states.len() as u64,
        Operation::TreatWaiting { numbers, .. } => numbers.len() as u64,
        Operation::PurgeMessages { ids, .. } => ids.len() as u64,
        Operation::CancelScheduled { ids, .. } => ids.map_or(MOST, |ids| ids.len() as u64),
        Operation::DeleteStates { keys, .. } => keys.map_or(MOST, |keys| keys.len() as u64),
        Operation::Token(_) => 1 + cluster.tokens.len() as u64 / 100,
        Operation::PurgeWaiting(_) | Operation::Restore(_) => MOST,
        Operation::Pause(_) | Operation::Resume(_) | Operation::CancelMessage { .. } => 1,
    }
}

#[cfg(test)]
mod tests {
    use pando_protocol::ids::ClientId;
    use pando_protocol::message::{Change, Write};

    use super::*;

    #[test]
    fn large_commands_do_not_share_an_entry() {
        let fit = |counts: &[u32]| {
            let scale = |count: &u32| {
                let change = Change::Scale {
                    pool: "/t/p".parse().unwrap(),
                    count: *count,
                };
                Command::Write(Write {
                    client: ClientId(1),
                    sequence: 1,
                    lowest_unanswered: 1,
                    change,
                    by: None,
                })
            };
            fitting(&Cluster::default(), counts.iter().map(scale).collect::<Vec<_>>().iter())
        };
        assert_eq!(
            [
                fit(&[]),
                fit(&[5; 1_000]),
                fit(&[9_000, 5, 9_000, 5]),
                fit(&[u32::MAX, 1])
            ],
            [0, 1_000, 2, 1]
        );
    }
}
