//! Measures the cost of a large backlog: the bytes that a voter writes while other messages pass, and its next start.

use std::time::{Duration, Instant};

use pando_client::Client;
use pando_protocol::mail::NewMessage;
use pando_protocol::message::{Call, Found, Freshness, Query, Reply};
use pando_tests::cluster::path;
use pando_tests::overload::waiting;
use pando_tests::wait::wait_until;

use super::cost::written_bytes;
use super::load::{LIMIT, Load, MAILBOX, publish};
use super::measured::Measured;
use super::rows::Row;
use crate::producer::Producer;

const PAYLOAD: usize = 4 << 10;
/// The messages of one round have 100 MiB.
const ROUND: u64 = (100 << 20) / PAYLOAD as u64;
const WAITING_ROUNDS: u64 = 10;
/// Several snapshots are due during these rounds, so it matters little when the first one is.
const PASSING_ROUNDS: u64 = 30;

pub async fn run() -> Measured {
    let mut load = Load::start("", &[]).await;
    let spec = waiting("backlog", 1) + "mailbox = { max_bytes = '2GiB', max_messages = 1000000 }\n";
    load.cluster.apply(&spec).await;
    let backlog = Producer::new(load.client.clone(), path("/backlog/pool"), LIMIT);
    publish(&backlog, messages(WAITING_ROUNDS * ROUND)).await;

    let voters: Vec<u32> = load.cluster.nodes().map(|node| node.pid()).collect();
    let written = || voters.iter().copied().map(written_bytes).sum::<u64>();
    let before = written();
    let producer = load.producer();
    for round in 1..=PASSING_ROUNDS {
        publish(&producer, messages(ROUND)).await;
        load.settled(round * ROUND).await;
    }
    let traffic = PASSING_ROUNDS * ROUND * PAYLOAD as u64 * voters.len() as u64;
    let mut measured = Measured::default();
    measured.put(Row::BacklogWrites, (written() - before) as f64 / traffic as f64);
    measured.put(Row::BacklogStart, restart_follower(&mut load).await);
    measured
}

fn messages(count: u64) -> impl Iterator<Item = NewMessage> {
    let mut payload = b"order ".to_vec();
    payload.resize(PAYLOAD, b'x');
    (0..count).map(move |_| NewMessage::of(payload.clone()))
}

/// Kills a follower, and returns the seconds from its start until it has applied the whole log.
async fn restart_follower(load: &mut Load) -> f64 {
    let leader = load.cluster.leader().await;
    let name = if leader == "n1" { "n2" } else { "n1" };
    load.cluster.node(name).kill();
    load.cluster.node(name).wait_for_guard();
    let began = Instant::now();
    load.cluster.node(name).start();
    let client = load.cluster.client_of(name);
    let look = async || done_messages(&client).await;
    let is_whole = |done: &Option<u64>| *done == Some(PASSING_ROUNDS * ROUND);
    wait_until("the follower to catch up", LIMIT, look, is_whole).await;
    began.elapsed().as_secs_f64()
}

/// The handled messages in the node's own state, if it answers.
async fn done_messages(client: &Client) -> Option<u64> {
    let call = Call::Read {
        query: Query::Mailboxes(Some(path(MAILBOX))),
        freshness: Freshness::Stale,
    };
    match client.call(call, Duration::from_millis(200)).await {
        Ok(Reply::Found {
            found: Found::Mailboxes(rows),
            ..
        }) => rows.first().map(|row| row.done),
        _ => None,
    }
}
