//! The hash of a released state notices a change of the rules that the files in `said/` do not show.

use std::fs;

use pando_rules_harness::rules::replay::hash;
use pando_supervision::instrumentation::{Condition, old_branches_of, without_old_branch};
use pando_tests::cluster::repository;

use super::archive::{StoredVoter, unpacked};

#[tokio::test]
async fn the_log_of_release_0_6_gives_another_hash_without_the_old_deadline_of_updates() {
    let folder = unpacked("32b8368");
    let voter = StoredVoter::read(&folder, "n1").await;
    let final_hash = || hash(&voter.final_state()).unwrap();
    let mut with_old_branch = 0;
    let condition = old_branches_of(|| with_old_branch = final_hash())
        .into_iter()
        .find(|condition| source_of(condition).contains("follows(DEADLINE_AFTER_OLD_RUN)"))
        .expect("the log takes the old branch");
    assert_ne!(without_old_branch(condition, final_hash), with_old_branch);
}

/// The line of a condition.
fn source_of(condition: Condition) -> String {
    let text = fs::read_to_string(repository().join(condition.file())).unwrap();
    text.lines().nth(condition.line() as usize - 1).unwrap().to_owned()
}
