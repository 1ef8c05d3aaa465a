//! Tests event streams and waits over HTTP, also while nodes fail.

use std::collections::BTreeSet;

use pando_protocol::ids::ClientId;
use pando_protocol::message::{Call, Change, Write};
use pando_supervision::state::events::EVENTS_KEPT;
use pando_tests::cluster::{Options, SOON, path};
use pando_tests::wait::wait_until_blocking;
use serde_json::json;

use super::{one_voter, start};

#[tokio::test]
async fn a_long_poll_for_events_returns_only_for_its_path_and_dropped_events_are_reported() {
    let Some((mut cluster, curl)) = start(one_voter()).await else {
        return;
    };
    let now = curl.call("GET /v1/events?path=/t/a&after=latest");
    assert_eq!(now.ok(), json!([]));
    let mut waiting = curl.stream(&(now.next().unwrap() + "&wait=1m&limit=1"));
    let mut logs = curl.stream("GET /v1/logs/t/a?follow=true");
    let first_line = logs.line_with("hello");
    curl.ok("POST /v1/pause/t/w");
    curl.ok("POST /v1/restart/t/a");
    assert!(waiting.line_with("number").contains("member_restarted"));
    assert_ne!(logs.line_with("hello"), first_line);

    let write = |sequence: u64| {
        let change = if sequence.is_multiple_of(2) {
            Change::Pause
        } else {
            Change::Resume
        }(path("/t/w"));
        Write {
            client: ClientId(1),
            sequence,
            lowest_unanswered: 1,
            change,
            by: None,
        }
    };
    let client = cluster.client_of("n1");
    for writes in (1..=EVENTS_KEPT as u64).map(write).collect::<Vec<_>>().chunks(256) {
        client.call(Call::Writes(writes.into()), SOON).await.unwrap();
    }
    curl.call(&now.next().unwrap()).problem("too-old");
    for id in ["Last-Event-ID: 1", "Last-Event-ID: 999999"] {
        curl.with(&["-H", id])
            .call("GET /v1/events/stream?after=latest")
            .problem("too-old");
    }

    // Some older events are left, and the links lead across the gaps between them.
    let all = curl.ok("GET /v1/events?limit=10000").as_array().unwrap().clone();
    let older = &all[..all.len() - EVENTS_KEPT];
    assert!(older.iter().any(|event| event["kind"] == "node_up"), "{older:?}");
    assert!(
        older
            .iter()
            .any(|event| event["kind"] == "member_restarted" && event["by"] == "token root"),
        "{older:?}"
    );
    let pages = std::iter::successors(Some(curl.call("GET /v1/events?limit=1")), |page| {
        Some(curl.call(&page.next()?))
    });
    assert!(
        pages
            .map(|page| page.ok()[0].clone())
            .take(older.len() + 2)
            .eq(all[..older.len() + 2].iter().cloned())
    );
    assert!(
        crate::pando(&cluster, "events")
            .with_code(0)
            .stdout
            .contains("(by token root)")
    );
    let log = std::fs::read_to_string(cluster.node("n1").log()).unwrap();
    assert!(
        log.lines()
            .any(|line| line.contains("by=token root") && line.contains("member_restarted"))
    );
}

#[tokio::test]
async fn a_stream_of_logs_passes_proxies_and_resumes_exactly() {
    let Some((mut cluster, curl)) = start(Options::default()).await else {
        return;
    };
    let spec = "name = 'n'\n[[children]]\nid = 'a'\ncount = 2\ncommand = ['sh', '-c', 'seq 3; exec sleep 999']";
    curl.send("PUT /v1/specs/n", spec).ok();
    let events = curl.with(&["-H", "Accept: text/event-stream"]);
    let lines = |text: &str| -> Vec<(String, String)> {
        let events = text
            .split("\n\n")
            .filter_map(|event| event.strip_prefix("id: ")?.split_once("\ndata: "));
        events.map(|(id, data)| (id.into(), data.into())).collect()
    };
    let all = wait_until_blocking(
        "the lines",
        SOON,
        || lines(&events.call("GET /v1/logs/n").text),
        |all| all.len() == 6,
    );
    for (index, (id, _)) in all.iter().enumerate() {
        let resumed = events
            .at(&mut cluster, "n2")
            .with(&["-H", &format!("Last-Event-ID: {id}")]);
        let data = |lines: &[(String, String)]| lines.iter().map(|(_, data)| data.clone()).collect::<BTreeSet<_>>();
        assert_eq!(
            data(&lines(&resumed.call("GET /v1/logs/n").text)),
            data(&all[index + 1..])
        );
    }
    events
        .with(&["-H", "Last-Event-ID: 17"])
        .call("GET /v1/logs/n")
        .problem("bad-request");
    for line in ["GET /v1/logs/n", "GET /v1/backup"] {
        assert_eq!(curl.call(line).header("x-accel-buffering"), Some("no"));
    }

    // A proxy may send each request of the web page to another voter.
    let page = curl.with(&["-b", &format!("pando-token-test={}", curl.flags[1])]);
    let [first, second] = ["n1", "n2"].map(|node| {
        let page = page.at(&mut cluster, node);
        let keys = || {
            let text = page.call("GET /ui/log?path=/n").text;
            text.split_once("role=\"log\"")
                .expect(&text)
                .1
                .split(" data-key=\"")
                .skip(1)
                .map(|rest| rest.split('"').next().unwrap().to_owned())
                .collect::<BTreeSet<_>>()
        };
        wait_until_blocking("the lines on the page", SOON, keys, |keys| keys.len() == 6)
    });
    assert_eq!(first, second);
}

#[tokio::test]
async fn a_client_continues_on_another_node_and_reads_stale_data_without_a_majority() {
    let Some((mut cluster, curl)) = start(Options::default()).await else {
        return;
    };
    let leader = cluster.leader().await;
    let others = cluster.others(&leader);
    let (first, second) = (curl.at(&mut cluster, &leader), curl.at(&mut cluster, &others[0]));
    let mut stream = first.stream("GET /v1/events/stream?after=latest");
    let seen: u64 = stream.line_with("id: ")[4..].parse().unwrap();
    first.ok("POST /v1/pause/t/w");
    let event = stream.line_with("data: ");
    assert!(event.contains(&format!("\"number\":{},", seen + 1)), "{event}");
    let key = ["-H", "Idempotency-Key: once"];
    assert_eq!(first.with(&key).send("POST /v1/messages/t/w", "x").ok()["accepted"], 1);

    cluster.node(&leader).kill();
    assert_eq!(second.with(&key).send("POST /v1/messages/t/w", "x").ok()["known"], 1);
    let mut resumed = second
        .with(&["-H", &format!("Last-Event-ID: {seen}")])
        .stream("GET /v1/events/stream?after=latest");
    assert_eq!(resumed.line_with("data: "), event);
    resumed.line_with("leader_elected");

    cluster.node(&others[1]).kill();
    wait_until_blocking(
        "a refusal",
        SOON,
        || second.call("GET /v1/tree"),
        |answer| answer.status != 200,
    )
    .problem("no-leader");
    let stale = second.call("GET /v1/mailboxes?stale=true");
    assert_eq!(stale.ok()[0]["waiting"], 1);
    assert_ne!(stale.header("pando-view-age-ms").unwrap(), "0");
}
