//! Runs random sequences of sends, results, cancels, crashes and losses, compared with what the sender was promised.

use std::collections::{BTreeMap, BTreeSet};

use pando_rules_harness::rules::rng::SeededRng;

use super::*;

#[test]
#[cfg_attr(debug_assertions, ignore = "slow; runs with --profile optimized")]
fn random_sequences_keep_the_promises_about_results_cancels_and_notices() {
    let seeds = if cfg!(debug_assertions) { 8 } else { 40 };
    for seed in 0..seeds {
        println!("seed {seed}");
        sequence(seed);
    }
}

pub fn story() -> Vec<(Stamp, Command)> {
    let mut queue = sequence(1);
    queue.step(Command::TrimResults(2_000));
    queue.log
}

#[derive(Default)]
struct Promises {
    sent: Vec<String>,
    /// The messages that are done or cancelled.
    ended: BTreeMap<String, MessageStage>,
    /// The last message of each key that is done.
    states: BTreeMap<String, String>,
    notices: Vec<String>,
}

fn sequence(seed: u64) -> Queue {
    let mut rng = SeededRng::new(seed);
    let mut queue = Queue::new(&keys(&mut rng));
    let mut promises = Promises::default();
    for _ in 0..200 {
        act(&mut queue, &mut promises, &mut rng);
        for id in &promises.sent {
            let stage = queue.status(id).stage;
            let end = matches!(stage, MessageStage::Done | MessageStage::Cancelled).then_some(&stage);
            assert_eq!(end, promises.ended.get(id), "{id}");
        }
        let states = queue.mailbox().keys.states();
        let states = states.map(|(key, state)| (key.to_string(), String::from_utf8_lossy(state.bytes()).into_owned()));
        assert_eq!(BTreeMap::from_iter(states), promises.states);
    }
    queue.add_target(1_000);
    promises.notices.extend(queue.notices());
    let deaths: u64 = queue.mailbox().counters.died.values().sum();
    assert_eq!(promises.notices.len() as u64, deaths);
    assert_eq!(BTreeSet::from_iter(promises.notices).len() as u64, deaths);
    queue
}

fn keys(rng: &mut SeededRng) -> String {
    format!(
        "keep_results = '100h', {TELLS}, max_attempts = {}, retry_delay = '{}s', prefetch = {}, hold_failed_keys = {}",
        1 + rng.below(3),
        rng.below(2),
        1 + rng.below(4),
        rng.once_in(4)
    )
}

fn act(queue: &mut Queue, promises: &mut Promises, rng: &mut SeededRng) {
    let hands = queue.hands();
    match rng.below(100) {
        0..25 => {
            let id = format!("{}{}", ["a", "b", "c", "d", "e"][rng.below(5)], promises.sent.len());
            let message = message(&id).expiring_after(SECOND * (1 + rng.below(60) as u32));
            queue.change(Change::ask(path(JOBS), message, name("ann")));
            promises.sent.push(id);
        }
        25..60 if let Some(hand) = rng.pick(&hands) => {
            let mut effects = Effects::default();
            effects.state = StateChange::Replace(hand.id.as_str().into());
            // A cancelled delivery has lost its id. Its worker may still report anything.
            let is_cancelled = hand.id.starts_with('#');
            let word = match rng.below(8) {
                _ if hand.is_node_check() && !is_cancelled => WorkerResult::Untouched,
                0 => WorkerResult::Untouched,
                1 => rejected(),
                2 => failed("again"),
                3 => WorkerResult::Hung { error: "hung".into() },
                _ => WorkerResult::DoneWith(Box::new(effects)),
            };
            if matches!(word, WorkerResult::DoneWith(_)) && !is_cancelled {
                assert_eq!(promises.ended.insert(hand.id.clone(), MessageStage::Done), None);
                promises.states.insert(hand.id[..1].into(), hand.id.clone());
            }
            queue.settle(hand.number, word);
        }
        60..74 if let Some(id) = promises.sent.iter().rev().nth(rng.below(6)) => {
            if !queue.cancel(id).unwrap().has_ended() {
                promises.ended.insert(id.clone(), MessageStage::Cancelled);
            }
        }
        74..79 => queue.crash(hands.iter().map(|hand| hand.number).take(rng.below(4)).collect()),
        79..82 => queue.lose_node(),
        82..84 => queue.set(&keys(rng)),
        84..86 => queue.add_target(1 + rng.below(4)),
        86..90 if !queue.notices().is_empty() => {
            promises.notices.extend(queue.notices());
            queue.change(Change::PurgeWaiting(path(TOLD)));
        }
        90..93 if queue.mailbox().owed_notices.is_empty() => queue.redrive(),
        93 => {
            queue.change(Change::Restart(path(JOBS)));
            queue.crash(hands.iter().map(|hand| hand.number).collect());
        }
        _ => queue.advance(SECOND),
    }
}
