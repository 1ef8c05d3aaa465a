//! Tests that a recorded log replays to the same state in every build that knows its version of the rules.

mod conditions;
mod conversions;
mod old_branches;
mod search;
mod stories;

use std::sync::LazyLock;

use pando_rules_harness::rules::command_versions::is_written_under;
use pando_rules_harness::rules::recorded::{self, Recorded, final_hash};
use pando_supervision::{Cluster, Command, RULES};

const HOW_TO_RECORD: &str = "PANDO_GOLDEN=rewrite cargo test --workspace --test supervision recorded";

/// All recorded logs. With `PANDO_GOLDEN=rewrite`, those of the newest version are recorded again first, and each
/// of its conditions gets a log for its old branch. No existing file of an older version changes.
static LOGS: LazyLock<Vec<Recorded>> = LazyLock::new(|| {
    if std::env::var("PANDO_GOLDEN").is_ok_and(|mode| mode == "rewrite") {
        for (name, story) in stories::STORIES {
            recorded::write(RULES, name, &story());
        }
        search::record_missing_logs();
    }
    recorded::read_all()
});

#[test]
fn a_recorded_log_replays_to_its_recorded_state() {
    for Recorded { name, hash, log, .. } in LOGS.iter() {
        assert_eq!(
            *hash,
            final_hash(log),
            "{name} comes to another state than it did: the rules of its version have changed.\n\
             While a cluster is upgraded, voters of two builds apply one log, and have to agree to the byte.\n\
             If a release has this version: add a RuleChange to node/supervision/src/versions.rs, \
             and do what is new only if the cluster follows it.\n\
             If no release has it yet, and the change is meant: {HOW_TO_RECORD}"
        );
    }
}

#[test]
fn a_recorded_log_is_one_that_a_cluster_of_its_version_could_have_written() {
    for Recorded { name, version, log, .. } in LOGS.iter() {
        let mut rules = Cluster::default().head.rules;
        for (index, (_, command)) in log.iter().enumerate() {
            assert!(is_written_under(command, rules), "entry {index} of {name}");
            if let Command::RaiseRules(raised) = command {
                rules = rules.max(*raised);
            }
        }
        assert_eq!(rules, *version, "{name} ends at another version than its folder names");
    }
}
