//! Event streams and waits, also while nodes fail.

use pando_protocol::ids::ClientId;
use pando_protocol::message::{Call, Change, Write};
use pando_supervision::state::events::EVENTS_KEPT;
use pando_tests::cluster::{Options, SOON, path};
use pando_tests::wait::wait_until_blocking;
use serde_json::json;

use super::{one_voter, start};

#[tokio::test]
async fn a_wait_ends_only_for_its_path_and_lost_events_are_reported() {
    let Some((cluster, curl)) = start(one_voter()).await else { return };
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
        let change = if sequence.is_multiple_of(2) { Change::Pause } else { Change::Resume }(path("/t/w"));
        Write { client: ClientId(1), sequence, lowest_unanswered: 1, change, by: None }
    };
    let client = cluster.client_of("n1");
    for writes in (1..=EVENTS_KEPT as u64).map(write).collect::<Vec<_>>().chunks(256) {
        client.call(Call::Writes(writes.into()), SOON).await.unwrap();
    }
    curl.call(&now.next().unwrap()).problem("too-old");
    for id in ["Last-Event-ID: 1", "Last-Event-ID: 999999"] {
        curl.with(&["-H", id]).call("GET /v1/events/stream?after=latest").problem("too-old");
    }
    assert_eq!(curl.ok("GET /v1/events?limit=10000").as_array().unwrap().len(), EVENTS_KEPT);
}

#[tokio::test]
async fn a_client_continues_on_another_node_and_reads_stale_data_without_a_majority() {
    let Some((mut cluster, curl)) = start(Options::default()).await else { return };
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
    let mut resumed =
        second.with(&["-H", &format!("Last-Event-ID: {seen}")]).stream("GET /v1/events/stream?after=latest");
    assert_eq!(resumed.line_with("data: "), event);
    resumed.line_with("leader_elected");

    cluster.node(&others[1]).kill();
    wait_until_blocking("a refusal", SOON, || second.call("GET /v1/tree"), |answer| answer.status != 200)
        .problem("no-leader");
    let stale = second.call("GET /v1/mailboxes?stale=true");
    assert_eq!(stale.ok()[0]["waiting"], 1);
    assert_ne!(stale.header("pando-view-age-ms").unwrap(), "0");
}
