//! The data folder and the backup of release 32b8368.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;

use pando_node::api::reports;
use pando_protocol::client::Client;
use pando_protocol::client::identity::Identity;
use pando_protocol::message::{Call, Found, Freshness, Query, Reply};
use pando_protocol::token::TokenHash;
use pando_supervision::{RULES, report};
use pando_tests::cluster::{SOON, path};
use pando_tests::wait::{wait_until, wait_until_blocking};
use pando_tests::{namespace, needs};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::super::dev::{Dev, run};
use super::{assert_holds, shown, states_from, unpacked};

#[tokio::test]
async fn each_voter_holds_what_the_second_release_showed() {
    let folder = unpacked("32b8368");
    let events = shown(&folder, "events.json");
    for node in ["n1", "n2", "n3"] {
        let state = states_from(&folder, node, events.len() as u64).await.remove(0);
        let rows: Vec<_> = state.events.values().map(|event| report::event_row(event)).collect();
        assert_holds("events", &json!(rows), &json!(events));
        let ask = async |query| plain(reports::find(&state, query).unwrap());
        let rates = ["restart_rate", "verdict"];
        assert_holds("tree", &ask(Query::Tree(None)).await, &without(&shown(&folder, "tree.json")[0], &rates));
        for member in shown(&folder, "history.jsonl") {
            assert_eq!(ask(Query::History(path_of(&member, "path"))).await, member["history"]);
        }
        for service in shown(&folder, "where.jsonl") {
            let rows = ask(Query::Where(Some(path_of(&service, "path")))).await;
            assert_holds("where", &rows, &without(&service["where"], &["ports"]));
        }
        assert_stored_content(&folder, ask).await;
    }
}

#[tokio::test]
async fn the_folder_and_the_backup_of_the_second_release_give_working_clusters() {
    // The data names fixed ports.
    if !namespace::is_inside() {
        if needs::programs(&["python3"]) {
            namespace::run_again(&["--net"]);
        }
        return;
    }
    namespace::raise_loopback();
    let folder = unpacked("32b8368");
    let pando = |line: &str| run(folder.path(), line).with_code(0);
    pando("certs renew --ca data/ca data/identities/n1 data/identities/n2 data/identities/n3 data/identities/admin");
    let mut dev = Dev::start(folder.path(), "dev --data data");
    let status = || pando("cluster status --output json").json();
    let status = wait_until_blocking("the current rules", SOON, status, |status| status["rules"] == RULES);
    assert_holds("voters", &status["voters"], &without(&shown(&folder, "cluster.json")[0]["voters"], &["lag"]));
    let events = shown(&folder, "events.json");
    assert_holds(
        "events",
        &json!(pando("events --after 0 --output json").json_lines()[..events.len()]),
        &json!(events),
    );
    assert!(pando("logs /site-early/shipped").stdout.contains("first of early"));
    assert_works(&folder, "data").await;
    dev.interrupt(folder.path());

    let mut dev = Dev::start(folder.path(), "dev --data new");
    let summary = pando("cluster snapshot inspect said/backup.pando --output json").json();
    assert_holds("backup", &summary, &shown(&folder, "backup.json")[0]);
    let restore = || run(folder.path(), "cluster snapshot restore said/backup.pando");
    wait_until_blocking("the restore", SOON, restore, |ran| !ran.stderr.contains("rules")).with_code(0);
    assert_works(&folder, "new").await;
    dev.interrupt(folder.path());
}

/// Checks the running cluster whose `pando dev` has this data folder.
async fn assert_works(folder: &TempDir, data: &str) {
    let client = client_of(&folder.path().join(data));
    let ask = async |query: Query| {
        let read =
            async || client.call(Call::Read { query: query.clone(), freshness: Freshness::Linearizable }, SOON).await;
        let is_confirmed = |reply: &Result<_, _>| matches!(reply, Ok(Reply::Found { view, .. }) if view.confirmed);
        let Ok(Reply::Found { found, .. }) = wait_until("a leader", SOON, read, is_confirmed).await else {
            unreachable!()
        };
        plain(found)
    };
    let states = |rows: &Value| -> Vec<String> {
        rows.as_array()
            .unwrap()
            .iter()
            .map(|row| format!("{} {} {}", row["path"], row["state"], row["restarts"]))
            .collect()
    };
    let expected = states(&shown(folder, "tree.json")[0]);
    wait_until("the old states", SOON, async || states(&ask(Query::Tree(None)).await), |now| *now == expected).await;
    for member in shown(folder, "history.jsonl") {
        let now = ask(Query::History(path_of(&member, "path"))).await;
        // A new stop may have been merged into the last one.
        for ending in member["history"].as_array().unwrap().iter().filter(|row| row["cause"]["class"] != "stopped") {
            assert!(now.as_array().unwrap().contains(ending), "{ending:#}");
        }
    }
    assert_stored_content(folder, ask).await;
    for service in shown(folder, "where.jsonl") {
        let get = || {
            let (mut client, mut answer) =
                (TcpStream::connect(service["where"][0]["service"].as_str().unwrap())?, String::new());
            client.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
            client.read_to_string(&mut answer).map(|_| answer)
        };
        _ = wait_until_blocking("the service", SOON, get, |answer| {
            answer.as_ref().is_ok_and(|text| text.contains("200 OK"))
        });
    }
    let pando = |line: &str| run(folder.path(), line).with_code(0).stdout;
    for set in ["early", "late"] {
        assert!(pando(&format!("explain /rolling-{set}/web")).contains("halted"));
        assert!(pando(&format!("ask /site-{set}/greeter hello")).contains("hello"));
        let prints = |version: &str| {
            let last = || pando(&format!("logs /site-{set}/shipped"));
            let is_last = |log: &String| log.trim_end().ends_with(&format!("{version} of {set}\""));
            wait_until_blocking(version, SOON, last, is_last);
        };
        prints("second");
        pando(&format!("revert site-{set}"));
        prints("first");
    }
}

/// Checks everything that does not change by itself: messages, dead letters, schedules, tokens and kept specs.
async fn assert_stored_content(folder: &TempDir, ask: impl AsyncFn(Query) -> Value) {
    let each = |name| shown(folder, name)[0].as_array().unwrap().clone();
    let id = |row: &Value| row["id"].as_str().unwrap().to_owned();
    for letter in each("dead-letters.json") {
        assert_holds(
            "letter",
            &ask(Query::DeadLetter { of: path_of(&letter, "mailbox"), id: id(&letter) }).await[0],
            &letter,
        );
    }
    for message in each("messages.json") {
        assert_holds(
            "message",
            &ask(Query::Message { of: path_of(&message, "mailbox"), id: id(&message) }).await[0],
            &message,
        );
    }
    let mailboxes = ask(Query::Mailboxes(None)).await;
    assert_eq!(mailboxes.as_array().unwrap().len(), each("mailbox.json").len());
    for (now, then) in mailboxes.as_array().unwrap().iter().zip(each("mailbox.json")) {
        let mut changing = vec!["workers", "enqueued_per_minute", "done_per_minute", "next", "last"];
        if then["schedules"] != json!([]) {
            changing.extend(["enqueued", "done", "waiting", "in_flight", "bytes", "redelivered"]);
        }
        // A greeter holds only a reply, and the cluster forgets that after a minute.
        if then["path"].as_str().unwrap().ends_with("/greeter") && now["bytes"] == 0 {
            changing.push("bytes");
        }
        assert_holds("mailbox", now, &without(&then, &changing));
    }
    assert_holds("tokens", &ask(Query::Tokens(None)).await, &json!(each("tokens.json")));
    for token in shown(folder, "token-secrets.jsonl") {
        let found = ask(Query::Tokens(Some(TokenHash::of(token["token"].as_str().unwrap())))).await;
        let is_revoked = token["name"].as_str().unwrap().starts_with("revoked");
        assert_eq!(found[0]["name"], if is_revoked { Value::Null } else { token["name"].clone() });
    }
    for tree in shown(folder, "specs.jsonl") {
        assert_holds("specs", &ask(Query::Specs(path_of(&tree, "path").tree())).await, &tree["specs"]);
    }
}

fn client_of(data: &Path) -> Client {
    let layout: Value = serde_json::from_slice(&std::fs::read(data.join("dev.json")).unwrap()).unwrap();
    let endpoints = layout["nodes"].as_array().unwrap().iter().map(|node| format!("127.0.0.1:{}", node["port"]));
    Client::new(Identity::load(&data.join("identities/admin")).unwrap(), endpoints.collect()).unwrap()
}

/// The rows of an answer, as the command line shows them.
fn plain(found: Found) -> Value {
    match found {
        Found::DeadLetters { letters, .. } => json!(letters),
        other => json!(other).as_object().unwrap().values().next().unwrap().clone(),
    }
}

fn path_of(row: &Value, key: &str) -> pando_protocol::ids::Path {
    path(row[key].as_str().unwrap())
}

/// The value without these fields, at any depth.
fn without(value: &Value, keys: &[&str]) -> Value {
    match value {
        Value::Array(items) => items.iter().map(|item| without(item, keys)).collect(),
        Value::Object(fields) => {
            let kept = fields.iter().filter(|(key, _)| !keys.contains(&key.as_str()));
            kept.map(|(key, field)| (key.clone(), without(field, keys))).collect()
        }
        other => other.clone(),
    }
}
