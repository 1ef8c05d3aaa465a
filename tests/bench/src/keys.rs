//! Measures the cost of keys and their state.
//! The worker replaces the state of a key with each payload, which has 100 bytes.
//!
//! Keys cost more than plain messages, because the state is a persistent structure that readers share. Plain messages
//! change only the ends of their maps. Keys are scattered, so nearly each change copies a leaf on each voter.

use std::time::Instant;

use pando_protocol::message::{Found, Query};

use super::load::{Load, MAILBOX, message, publish};
use super::measured::Measured;
use super::rows::Row;
use super::throughput::MESSAGES;
use pando_tests::cluster::path;

const FEW_KEYS: u32 = 10_000;
const MANY_KEYS: u32 = 1_000_000;
/// This prime scatters the messages over all keys, and repeats none before it has visited the others.
const STRIDE: u64 = 7_919;

/// Compares messages with keys to plain ones, on the same cluster.
pub async fn share() -> Measured {
    let load = Load::start("", &[]).await;
    seconds(&load, 0, FEW_KEYS, Some(FEW_KEYS)).await;
    let plain = seconds(&load, 0, MESSAGES, None).await;
    let keyed = seconds(&load, FEW_KEYS, MESSAGES, Some(FEW_KEYS)).await;
    let mut measured = checked(&load, FEW_KEYS).await;
    measured.put(Row::Keyed, f64::from(MESSAGES) / keyed);
    measured.put(Row::KeyedShare, plain / keyed);
    measured
        .notes
        .push(format!("plain messages: {:.0}/s", f64::from(MESSAGES) / plain));
    measured
}

/// Compares a mailbox with a million states to the same one while it had 10,000.
pub async fn million() -> Measured {
    let load = Load::start("", &[]).await;
    seconds(&load, 0, FEW_KEYS, Some(FEW_KEYS)).await;
    let few = seconds(&load, FEW_KEYS, MESSAGES, Some(FEW_KEYS)).await;
    // In parts, because a million messages would not fit beside their states.
    for first in (0..MANY_KEYS).step_by(MESSAGES as usize) {
        seconds(&load, first, MESSAGES, Some(MANY_KEYS)).await;
    }
    let many = seconds(&load, MANY_KEYS, MESSAGES, Some(MANY_KEYS)).await;
    let mut measured = checked(&load, MANY_KEYS).await;
    measured.put(Row::MillionKeys, many / few);
    let [few, many] = [few, many].map(|took| f64::from(MESSAGES) / took);
    measured
        .notes
        .push(format!("{few:.0}/s with 10,000 keys, {many:.0}/s with a million"));
    measured
}

/// Sends `count` messages with the numbers from `first` on, and returns the time until the last one is done.
async fn seconds(load: &Load, first: u32, count: u32, keys: Option<u32>) -> f64 {
    let messages = (first..first + count).map(|number| match keys {
        Some(keys) => message("order", number).with_key((u64::from(number) * STRIDE % u64::from(keys)).to_string()),
        None => message("order", number),
    });
    let before = load.row().await.enqueued;
    let begun = Instant::now();
    publish(&load.producer(), messages).await;
    load.settled(before + u64::from(count)).await;
    begun.elapsed().as_secs_f64()
}

/// A result without numbers. It has a fault unless every message is done and every key has a state.
async fn checked(load: &Load, keys: u32) -> Measured {
    let first_key = Query::Keys {
        of: path(MAILBOX),
        after: String::new(),
        limit: 1,
        whole: false,
    };
    let Found::Keys { summary, .. } = load.cluster.ask(first_key).await else {
        panic!("the answer has no keys")
    };
    let row = load.row().await;
    if (summary.states, row.done, row.charged) == (u64::from(keys), row.enqueued, 0) {
        return Measured::default();
    }
    let messages = format!("{} accepted, {} done, {} charged", row.enqueued, row.done, row.charged);
    Measured::fault(format!("{} states for {keys} keys; {messages}", summary.states))
}
