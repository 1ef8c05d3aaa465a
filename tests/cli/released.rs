//! Tests that this build opens the stored data of each release, and runs the programs written for it.

mod answers;
mod archive;
mod dev_cluster;
mod fifth;
mod fourth;
mod hashes;
mod missing_voter;
mod old_branch;
mod rows;
mod second;
mod sixth;
mod stored;
mod third;

use std::process::Command;

use pando_protocol::mail::Letters;
use pando_supervision::mail::report::{Page, dead_letters, mailboxes};
use pando_supervision::{RULES, report};
use pando_tests::cluster::{Cluster, Options, SOON, path, repository};
use pando_tests::wait::{wait_until, wait_until_blocking};
use pando_tests::{namespace, needs};
use serde_json::json;

use self::archive::{shown, states_from, unpacked};
use self::rows::assert_holds;
use super::Ran;
use super::dev::{Dev, run};

#[tokio::test]
async fn the_log_and_snapshot_of_each_voter_of_release_0_2_give_the_recorded_state() {
    let folder = unpacked("d9f8942");
    let events = shown(&folder, "events.json");
    for node in ["n1", "n2", "n3"] {
        let states = states_from(&folder, node, events.len() as u64).await;
        let state = &states[0];
        let rows: Vec<_> = state.events.values().map(|event| report::event_row(event)).collect();
        assert_holds("events", &json!(rows), &json!(events));
        assert_holds(
            "tree",
            &json!(report::tree(state, None)),
            &shown(&folder, "tree.json")[0],
        );
        assert_holds(
            "mailboxes",
            &json!(mailboxes(state, None).unwrap()),
            &shown(&folder, "mailbox.json")[0],
        );
        for member in shown(&folder, "history.jsonl") {
            let name = member["path"].as_str().unwrap();
            // The histories were read one after another, while some children kept crashing.
            let is_shown = |state| json!(report::history(state, &path(name))) == member["history"];
            assert!(states.iter().any(is_shown), "{node}: {member:#}");
        }
        let page = Page {
            after: 0,
            limit: 100,
            whole: true,
        };
        let (letters, _) = dead_letters(state, &path("/poison/thrice"), &Letters::default(), page).unwrap();
        assert_eq!(
            letters.len(),
            shown(&folder, "dead-letters.json")[0].as_array().unwrap().len()
        );
    }
}

#[test]
fn a_cluster_of_release_0_2_starts_and_keeps_working() {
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
    assert_eq!(
        pando("events --after 0 --output json").json_lines()[..events.len()],
        events
    );
    for letter in shown(&folder, "dead-letters.json")[0].as_array().unwrap() {
        let line = format!(
            "dead-letters show /poison/thrice {} --output json",
            letter["id"].as_str().unwrap()
        );
        assert_holds(&line, &pando(&line).json(), letter);
    }
    assert!(pando("logs /shop/web").stdout.contains("n1/1 answers on"));
    pando("send /poison/once hello");
    dev.interrupt(folder.path());
}

#[tokio::test]
async fn the_rust_programs_written_for_releases_0_2_and_0_6_still_work() {
    let cluster = node_with_current_rules().await;
    for (program, tree, read) in [
        (
            env!("CARGO_BIN_EXE_outside-d9f8942"),
            "first",
            "event: supervisor_started",
        ),
        (env!("CARGO_BIN_EXE_outside-32b8368"), "second", "log of n1: got first"),
    ] {
        let ran = Command::new(program)
            .arg(cluster.folder().join("admin"))
            .arg(cluster.address("n1"))
            .output();
        let expected = format!("known: false\nreply: SECOND\n{read}\nno such path: /{tree}/none\n");
        assert_eq!(Ran::of(&ran.unwrap()).with_code(0).stdout, expected);
    }
}

#[tokio::test]
async fn the_rust_program_written_for_release_0_7_still_works() {
    assert_rust_program_passes(env!("CARGO_BIN_EXE_outside-941eb369")).await;
}

#[tokio::test]
async fn the_rust_program_written_for_release_0_8_still_works() {
    assert_rust_program_passes(env!("CARGO_BIN_EXE_outside-33ffd81e")).await;
}

#[tokio::test]
async fn the_rust_program_written_for_release_0_9_still_works() {
    assert_rust_program_passes(env!("CARGO_BIN_EXE_outside-0bbb8a21")).await;
}

#[tokio::test]
async fn the_python_program_written_for_release_0_7_still_works() {
    assert_python_program_passes("941eb369.py").await;
}

#[tokio::test]
async fn the_python_program_written_for_release_0_8_still_works() {
    assert_python_program_passes("33ffd81e.py").await;
}

#[tokio::test]
async fn the_python_program_written_for_release_0_9_still_works() {
    assert_python_program_passes("0bbb8a21.py").await;
}

async fn assert_rust_program_passes(file: &str) {
    let cluster = node_with_current_rules().await;
    let mut program = Command::new(file);
    program.arg(cluster.folder().join("admin")).arg(cluster.address("n1"));
    assert_eq!(
        Ran::of(&program.output().unwrap()).with_code(0).stdout,
        "every check has passed\n"
    );
}

async fn assert_python_program_passes(file: &str) {
    if !needs::programs(&["python3"]) {
        return;
    }
    let mut cluster = node_with_current_rules().await;
    let python = |role: &str| {
        let mut command = Command::new("python3");
        command
            .arg("-B")
            .arg(repository().join("tests/outside").join(file))
            .arg(role);
        command.env("PYTHONPATH", repository().join("protocol/python"));
        command
    };
    let spec = Ran::of(&python("spec").output().unwrap()).with_code(0).stdout;
    super::spec_file(&cluster, "python.json", &spec);
    cluster.done(&["apply", "python.json", "--wait"]);

    let token = super::pando(&cluster, "token create outside --role producer")
        .with_code(0)
        .stdout;
    let mut client = python("client");
    client
        .env("PANDO_URLS", format!("http://{}", cluster.node("n1").http().unwrap()))
        .env("PANDO_TOKEN", token.trim());
    assert_eq!(
        Ran::of(&client.output().unwrap()).with_code(0).stdout,
        "every check has passed\n"
    );
}

async fn node_with_current_rules() -> Cluster {
    let cluster = Cluster::with(Options {
        voters: 1,
        http: true,
        ..Options::default()
    })
    .await;
    wait_until(
        "the rules",
        SOON,
        async || cluster.status().await,
        |row| row.rules == Some(RULES),
    )
    .await;
    cluster
}
