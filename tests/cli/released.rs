//! Data that a released build wrote opens completely, and programs that were written for one keep working.

mod second;

use std::fs;
use std::process::Command;

use openraft::{EntryPayload, RaftLogReader};
use pando_node::raft::types::Types;
use pando_node::storage::log::{LogOptions, LogStore};
use pando_node::storage::snapshot::SnapshotStore;
use pando_protocol::mail::Letters;
use pando_supervision::mail::report::{Page, dead_letters, mailboxes};
use pando_supervision::{Cluster, RULES, apply, report};
use pando_tests::cluster::{SOON, path};
use pando_tests::namespace;
use pando_tests::wait::{wait_until, wait_until_blocking};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::dev::{Dev, run};

/// These fields depend on the moment of the question, and not only on what is stored.
const MOMENTARY: [&str; 5] = ["uptime_ms", "live", "oldest_ms", "blocked", "waiting"];

#[tokio::test]
async fn each_voter_holds_what_the_first_release_showed() {
    let folder = unpacked("d9f8942");
    let events = shown(&folder, "events.json");
    for node in ["n1", "n2", "n3"] {
        let states = states_from(&folder, node, events.len() as u64).await;
        let state = &states[0];
        let rows: Vec<_> = state.events.values().map(|event| report::event_row(event)).collect();
        assert_holds("events", &json!(rows), &json!(events));
        assert_holds("tree", &json!(report::tree(state, None)), &shown(&folder, "tree.json")[0]);
        assert_holds("mailboxes", &json!(mailboxes(state, None).unwrap()), &shown(&folder, "mailbox.json")[0]);
        for member in shown(&folder, "history.jsonl") {
            let name = member["path"].as_str().unwrap();
            // The histories were read one after another, while some children kept crashing.
            let is_shown = |state| json!(report::history(state, &path(name))) == member["history"];
            assert!(states.iter().any(is_shown), "{node}: {member:#}");
        }
        let page = Page { after: 0, limit: 100, whole: true };
        let (letters, _) = dead_letters(state, &path("/poison/thrice"), &Letters::default(), page).unwrap();
        assert_eq!(letters.len(), shown(&folder, "dead-letters.json")[0].as_array().unwrap().len());
    }
}

#[test]
fn a_cluster_of_the_first_release_starts_and_keeps_working() {
    // The data names fixed ports.
    if !namespace::is_inside() {
        return namespace::run_again(&["--net"]);
    }
    namespace::raise_loopback();
    let folder = unpacked("d9f8942");
    let mut dev = Dev::start(folder.path(), "dev --data data");
    let pando = |line: &str| run(folder.path(), line).with_code(0);
    let version = || pando("cluster status --output json").json()["rules"].clone();
    wait_until_blocking("the current rules", SOON, version, |version| *version == RULES);
    let events = shown(&folder, "events.json");
    assert_eq!(pando("events --after 0 --output json").json_lines()[..events.len()], events);
    for letter in shown(&folder, "dead-letters.json")[0].as_array().unwrap() {
        let line = format!("dead-letters show /poison/thrice {} --output json", letter["id"].as_str().unwrap());
        assert_holds(&line, &pando(&line).json(), letter);
    }
    assert!(pando("logs /shop/web").stdout.contains("n1/1 answers on"));
    pando("send /poison/once hello");
    dev.interrupt(folder.path());
}

#[tokio::test]
async fn the_programs_of_both_releases_still_work() {
    let cluster = super::one_node().await;
    wait_until("the rules", SOON, async || cluster.status().await, |row| row.rules == Some(RULES)).await;
    for (program, tree, read) in [
        (env!("CARGO_BIN_EXE_outside-d9f8942"), "first", "event: supervisor_started"),
        (env!("CARGO_BIN_EXE_outside-32b8368"), "second", "log of n1: got first"),
    ] {
        let ran = Command::new(program).arg(cluster.folder().join("admin")).arg(cluster.address("n1")).output();
        let expected = format!("known: false\nreply: SECOND\n{read}\nno such path: /{tree}/none\n");
        assert_eq!(super::Ran::of(&ran.unwrap()).with_code(0).stdout, expected);
    }
}

fn unpacked(release: &str) -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    let archive = format!("{}/fixtures/released/{release}.tar.gz", env!("CARGO_MANIFEST_DIR"));
    assert!(
        Command::new("tar")
            .args(["--no-same-owner", "-xzf", &archive])
            .current_dir(&folder)
            .status()
            .unwrap()
            .success()
    );
    folder
}

/// The JSON values in a file of `said/`.
fn shown(folder: &TempDir, name: &str) -> Vec<Value> {
    let text = fs::read_to_string(folder.path().join("said").join(name)).unwrap();
    serde_json::Deserializer::from_str(&text).into_iter().map(Result::unwrap).collect()
}

/// Loads the snapshot of a voter, and applies its log. Returns each state from this event on.
async fn states_from(folder: &TempDir, node: &str, event: u64) -> Vec<Cluster> {
    let mut states = Vec::new();
    let data = folder.path().join("data").join(node).join("data");
    let (header, mut state) = SnapshotStore::open(&data).unwrap().current().unwrap().read().unwrap();
    let mut log = LogStore::open(&data.join("log"), &LogOptions::default()).unwrap();
    let entries = RaftLogReader::<Types>::try_get_log_entries(&mut log, header.applied.unwrap().index + 1..);
    for entry in entries.await.unwrap() {
        let EntryPayload::Normal(sealed) = entry.payload else { continue };
        let batch = sealed.open().unwrap();
        for command in batch.commands {
            apply(&mut state, batch.stamp, command);
        }
        if state.last_event() >= event {
            states.push(state.clone());
        }
    }
    states
}

/// Checks that `now` has everything that `then` had. It may have further fields.
fn assert_holds(place: &str, now: &Value, then: &Value) {
    match (now, then) {
        (Value::Object(now), Value::Object(then)) => {
            for (key, then) in then {
                let is_count = key == "waiting" && then.is_number();
                if is_count || !MOMENTARY.contains(&key.as_str()) {
                    assert_holds(&format!("{place}.{key}"), &now[key], then);
                }
            }
        }
        (Value::Array(now), Value::Array(then)) => {
            assert_eq!(now.len(), then.len(), "{place}");
            for (at, (now, then)) in now.iter().zip(then).enumerate() {
                assert_holds(&format!("{place}[{at}]"), now, then);
            }
        }
        _ => assert_eq!(now, then, "{place}"),
    }
}
