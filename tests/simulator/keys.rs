//! Checks the order of keys, their state, and follow-ups.
//!
//! A worker appends the name of each keyed message to the state of its key. With the same `done` it sends one follow-up to
//! the key [`ECHO`]. So the states are a complete record of what has taken effect.

use std::collections::{BTreeMap, BTreeSet};

use pando_supervision::Cluster;
use pando_supervision::mail::Mailbox;

use crate::chances;
use crate::ground_truth::GroundTruth;
use crate::machine::Machine;
use crate::mail::{basic_mailbox, name_in};
use crate::surroundings::violate;

/// The key of all follow-ups, and the beginning of their names.
pub const ECHO: &str = "echo";

/// Checks one state. `numbers` has the number of each message that was seen in the mailbox.
pub fn check(mailbox: &Mailbox, numbers: &BTreeMap<String, u64>) {
    let (mut parents, mut echoes) = (Vec::new(), Vec::new());
    for (key, state) in mailbox.keys.states() {
        let names = names_in(state.bytes());
        if !names
            .iter()
            .filter_map(|name| numbers.get(name))
            .is_sorted_by(|earlier, later| earlier < later)
        {
            violate("keys keep their order", format!("the key {key} has handled {names:?}"));
        }
        if &**key == ECHO { &mut echoes } else { &mut parents }.extend(names);
    }
    if parents.len() > 1 {
        chances::note("keys keep their order");
        chances::note("a result takes effect exactly once");
    }
    let waiting = mailbox.messages.values().map(|message| &message.content);
    let others = waiting.chain(mailbox.dead.values().map(|letter| &letter.content));
    echoes.extend(
        others
            .map(|content| name_in(content.payload.bytes()))
            .filter(|name| name.starts_with(ECHO)),
    );
    let mut expected: Vec<_> = parents.iter().map(|name| format!("{ECHO}-{name}")).collect();
    expected.sort();
    echoes.sort();
    if expected != echoes || echoes.windows(2).any(|pair| pair[0] == pair[1]) {
        violate(
            "a result takes effect exactly once",
            format!("{parents:?} have the follow-ups {echoes:?}"),
        );
    }
}

/// Checks a cluster whose mailbox is empty: each acknowledged message with a key is in a state, or is a dead letter.
pub fn no_state_is_lost(cluster: &Cluster, truth: &GroundTruth) {
    let mut known = BTreeSet::new();
    for mailbox in basic_mailbox(cluster) {
        known.extend(mailbox.keys.states().flat_map(|(_, state)| names_in(state.bytes())));
        known.extend(
            mailbox
                .dead
                .values()
                .map(|letter| name_in(letter.content.payload.bytes())),
        );
    }
    if let Some(lost) = truth
        .acknowledged
        .intersection(&truth.keyed)
        .find(|name| !known.contains(*name))
    {
        violate("a result takes effect exactly once", format!("no state has {lost}"));
    }
}

/// A worker on a suspended machine does not run, as in the check that no child runs twice.
pub fn no_key_runs_twice(machines: &[Machine]) {
    let mut running = BTreeSet::new();
    let guards = machines
        .iter()
        .filter(|machine| !machine.has_just_slept())
        .flat_map(|machine| &machine.guard);
    for key in guards
        .flat_map(|guard| guard.children.values())
        .filter_map(|child| child.running_key())
    {
        if !running.insert(key) {
            violate("keys keep their order", format!("two workers handle the key {key}"));
        }
    }
}

/// The names of the messages that the state of a key records.
pub fn names_in(state: &[u8]) -> Vec<String> {
    String::from_utf8_lossy(state)
        .split_whitespace()
        .map(Into::into)
        .collect()
}
