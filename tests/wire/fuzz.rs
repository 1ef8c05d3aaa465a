//! Runs the fuzz targets on their seeds, so that they keep working between two runs of `.ci/fuzz`.
//! The other tests keep inputs that once failed.

#[path = "../fuzz/targets/mod.rs"]
mod targets;

use std::path::{Path, PathBuf};

use pando_node_consensus::storage::format::StoredLogId;
use pando_node_consensus::storage::snapshot::format::{self, Header, ReadError, Reader};
use pando_node_consensus::{raft, storage};
use pando_node_host::peer;
use pando_node_runner as runner;

use super::counting::peak_while;

#[test]
fn each_fuzzed_parser_accepts_most_of_its_seeds() {
    for target in &targets::TARGETS {
        for (parser, seeds) in target.seeds(&project()) {
            // Some seeds are refused, such as the specs that name local files.
            let (accepted, all) = (seeds.iter().filter(|seed| target.run(seed)).count(), seeds.len());
            println!("{} {parser}: {accepted} of {all}", target.name);
            assert!(
                2 * accepted > all,
                "{} {parser} accepts only {accepted} of {all} seeds",
                target.name
            );
        }
    }
}

#[test]
fn a_log_with_the_largest_index_is_refused_although_its_checksums_match() {
    let storage = targets::TARGETS.iter().find(|target| target.name == "storage").unwrap();
    let (_, logs) = storage.seeds(&project()).find(|(parser, _)| *parser == "log").unwrap();
    // A record that purges the log up to this index. The target fills in its checksums.
    let purged = |index: u64| {
        [
            &logs[0][..],
            &[0, 0, 0, 4, 0xa5],
            [3, 7, index].map(u64::to_le_bytes).as_flattened(),
            &[0; 12],
        ]
        .concat()
    };
    assert!(storage.run(&purged(u64::MAX - 1)));
    assert!(!storage.run(&purged(u64::MAX)));
}

#[test]
fn a_snapshot_with_the_largest_index_is_refused_although_its_checksums_match() {
    let refusal = |index| {
        let header = Header {
            applied: Some(
                StoredLogId {
                    term: 3,
                    node: 7,
                    index,
                }
                .into(),
            ),
            ..Header::default()
        };
        let mut bytes = Vec::new();
        format::write(&mut bytes, &header, std::iter::empty()).unwrap();
        Reader::open(&bytes[..]).err()
    };
    assert!(refusal(u64::MAX - 1).is_none());
    assert!(matches!(refusal(u64::MAX), Some(ReadError::Damaged(damage)) if damage.place == "header"));
}

fn project() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}
