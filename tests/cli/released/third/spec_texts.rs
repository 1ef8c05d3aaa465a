//! Compares the stored specs with the texts that `pando spec` of a release printed.

use std::path::Path;

use pando_protocol::message::Query;
use pando_protocol::spec_file::{ReadOptions, read_sources_from};
use tempfile::TempDir;

use super::super::answers::Answers;
use super::super::archive::shown;
use super::super::rows::{path_of, text_of};

pub async fn assert_kept(folder: &TempDir, cluster: &impl Answers) {
    for tree in shown(folder, "spec-texts.jsonl") {
        let query = Query::Spec {
            tree: path_of(&tree, "path").tree(),
            number: None,
            with_secrets: true,
        };
        assert_eq!(cluster.ask(query).await, tree["toml"]);
        // A user may have saved the text, so it must still mean the same.
        let text = text_of(&tree, "toml").as_bytes();
        let sources = read_sources_from("-", text, Path::new("."), &ReadOptions::default()).unwrap();
        for difference in cluster.ask(Query::Diff(sources.bundle.spec)).await.as_array().unwrap() {
            // An apply starts a halted update again, even if the spec is the same.
            assert_eq!(difference["what"], "started", "{difference}");
        }
    }
}
