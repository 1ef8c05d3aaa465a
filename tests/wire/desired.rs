//! Tests that a runner reaches the same desired state from incremental changes as from whole states.

use std::collections::BTreeMap;

use pando_node_consensus::sessions::SentAssignments;
use pando_node_runner::voters::assignments::Assignments;
use pando_protocol::session::LeaderMessage;
use pando_rules_harness::rules::is_long_run;
use pando_rules_harness::rules::recorded::{self, Log, Recorded};
use pando_supervision::desired::desired;
use pando_supervision::{Cluster, RULES, apply};

#[test]
fn the_changes_add_up_to_the_desired_state_after_each_command_of_the_recorded_logs() {
    let is_taken = |recorded: &Recorded| is_long_run() || recorded.version == RULES;
    let logs = recorded::read_all()
        .into_iter()
        .filter(is_taken)
        .map(|recorded| recorded.log);
    // A busy leader does not see every state.
    let changes: usize = logs.map(|log| follow(&log, 1) + follow(&log, 3)).sum();
    assert!(changes > 100, "only {changes} changes were sent");
}

fn follow(log: &Log, look_every: u64) -> usize {
    let (mut cluster, mut streams, mut count) = (Cluster::default(), BTreeMap::new(), 0);
    for (index, (stamp, command)) in (1..).zip(log) {
        apply(&mut cluster, *stamp, command.clone());
        let sessions = cluster
            .nodes
            .iter()
            .flat_map(|(name, node)| node.sessions.keys().map(move |id| (name, *id)));
        for (node, id) in sessions.filter(|_| index % look_every == 0) {
            let (sent, known) = streams
                .entry(id)
                .or_insert_with(|| (SentAssignments::nothing((id, 1)), Assignments::default()));
            match sent.next(node, &cluster, index) {
                Some(LeaderMessage::Desired(whole)) => *known = Assignments::of(&whole),
                Some(LeaderMessage::Changes(changes)) => {
                    let before = known.whole(id, index).run;
                    assert!(
                        changes.changed.run.iter().all(|run| !before.contains(run)),
                        "a spec was sent again"
                    );
                    known.change(&changes);
                    count += 1;
                }
                other => assert_eq!(other, None),
            }
            assert_eq!(Some(known.whole(id, index)), desired(&cluster, node, id, index));
        }
    }
    count
}
