//! Tests that a runner reaches the same desired state from incremental changes as from whole states.

use std::collections::BTreeMap;
use std::path::Path;

use pando_node_consensus::sessions::SentAssignments;
use pando_node_runner::voters::assignments::Assignments;
use pando_protocol::codec::{ENTRY_LIMIT, decode};
use pando_protocol::session::LeaderWord;
use pando_supervision::desired::desired;
use pando_supervision::{Batch, Cluster, apply};

#[test]
fn the_changes_add_up_to_the_desired_state_after_each_command_of_the_recorded_logs() {
    let versions = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("fixtures/rules")
        .read_dir()
        .unwrap();
    let logs = versions.flat_map(|version| version.unwrap().path().read_dir().unwrap());
    let logs = logs.map(|log| std::fs::read_to_string(log.unwrap().path()).unwrap());
    // A busy leader does not see every state.
    let changes: usize = logs.map(|log| follow(&log, 1) + follow(&log, 3)).sum();
    assert!(changes > 100, "only {changes} changes were sent");
}

fn follow(log: &str, look_every: u64) -> usize {
    let (mut cluster, mut streams, mut count) = (Cluster::default(), BTreeMap::new(), 0);
    for (index, line) in (1..).zip(log.lines().skip(1)) {
        let bytes: Vec<u8> = (0..line.len())
            .step_by(2)
            .map(|at| u8::from_str_radix(&line[at..at + 2], 16).unwrap())
            .collect();
        let Batch { stamp, commands } = decode::<Batch, ENTRY_LIMIT>(&bytes).unwrap();
        for command in commands {
            apply(&mut cluster, stamp, command);
        }
        let sessions = cluster
            .nodes
            .iter()
            .flat_map(|(name, node)| node.sessions.keys().map(move |id| (name, *id)));
        for (node, id) in sessions.filter(|_| index % look_every == 0) {
            let (sent, known) = streams
                .entry(id)
                .or_insert_with(|| (SentAssignments::nothing((id, 1), true), Assignments::default()));
            match sent.next(node, &cluster, index) {
                Some(LeaderWord::Desired(whole)) => *known = Assignments::of(&whole),
                Some(LeaderWord::Changes(changes)) => {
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
