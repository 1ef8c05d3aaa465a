//! Checks the text that `pando spec` prints for the stored trees of a release.

use pando_protocol::message::Query;
use pando_spec_file::{changed_values, to_toml};
use pando_tests::rules::specs::spec_of;
use tempfile::TempDir;

use super::answers::{Answers, spec};
use super::archive::shown;
use super::rows::{path_of, text_of};

/// The keys whose defaults differ from those that the text of an earlier release assumed. The changelog lists them.
const CHANGED_DEFAULTS: [&str; 13] = [
    "backoff",
    "confine",
    "mailbox.finish_within",
    "mailbox.max_attempts",
    "mailbox.max_crashes",
    "mailbox.max_node_losses",
    "mailbox.retry_delay",
    "on_disconnect",
    "ready.every",
    "ready.within",
    "recover",
    "retries",
    "when_spent",
];

/// `pando spec TREE | pando diff -` finds no change for any tree.
pub async fn assert_none_differs(cluster: &impl Answers) {
    let roots = cluster.ask(Query::Roots).await;
    assert_ne!(roots.as_array().unwrap().len(), 0);
    for root in roots.as_array().unwrap() {
        let stored = spec(cluster, text_of(root, "path")).await;
        // No spec file describes a task.
        if stored.abandon_after().is_some() {
            continue;
        }
        let text = to_toml(&stored);
        let mut read = spec_of(&text);
        read.keep_unset_keys(&stored);
        for difference in cluster.ask(Query::Diff(read)).await.as_array().unwrap() {
            // An apply starts a failed tree or a halted update again, even if the spec is the same.
            assert_eq!(difference["what"], "started", "{difference} for\n{text}");
        }
    }
}

/// The text that the release printed still describes each stored tree, apart from the defaults that have changed.
pub async fn assert_kept(folder: &TempDir, cluster: &impl Answers) {
    for tree in shown(folder, "spec-texts.jsonl") {
        let stored = spec(cluster, path_of(&tree, "path").as_str()).await;
        let saved = spec_of(text_of(&tree, "toml"));
        for (member, values) in changed_values(&stored, &saved) {
            for value in values {
                let is_below = |key: &str| value.key == key || value.key.starts_with(&format!("{key}."));
                let is_part_of_default = is_below("update") || value.key == "ready.failures" || value.key == "mailbox";
                assert!(
                    is_part_of_default || CHANGED_DEFAULTS.into_iter().any(is_below),
                    "{member}: {value:?}"
                );
            }
        }
    }
}
