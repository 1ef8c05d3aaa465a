//! Checks the invariants of keys and their state.

use std::collections::BTreeMap;
use std::sync::Arc;

use pando_protocol::keyed::state_weight;
use pando_supervision::cluster::Cluster;
use pando_supervision::mail::{KeyLine, Mailbox, State};

use super::Broken;

/// So only one message of a key can be delivered, and no message waits for nothing.
pub(super) fn each_key_has_exactly_one_first_message(cluster: &Cluster) -> Result<(), Broken> {
    cluster
        .mail
        .iter()
        .try_for_each(|(path, mailbox)| check(mailbox).map_err(|why| format!("{path}: {why}")))
}

fn check(mailbox: &Mailbox) -> Result<(), Broken> {
    let holders = mailbox.dead.iter().filter(|(_, letter)| letter.holds_key);
    let held = holders.clone().count() as u64;
    let holders = holders.map(|(number, letter)| (*number, letter.content.key(), State::Fresh));
    let messages = mailbox
        .messages
        .iter()
        .map(|(number, message)| (number, message.content.key(), message.state));
    let (mut lines, mut behind) = (BTreeMap::<_, KeyLine>::new(), 0);
    for (number, key, state) in messages.chain(holders) {
        let Some(key) = key else { continue };
        let line = lines.entry(key).or_default();
        if let State::Behind(place) = state {
            Arc::make_mut(line.behind.get_or_insert_default()).insert(place, number);
            behind += 1;
        } else if std::mem::replace(&mut line.first, number) != 0 {
            return Err(format!("{number} is the second first message of {key}"));
        }
    }
    let keys = &mailbox.keys;
    let known: BTreeMap<_, _> = keys
        .after("")
        .filter_map(|key| Some((key, keys.line(key)?.clone())))
        .collect();
    if lines.values().any(|line| line.first == 0) || lines != known {
        return Err(format!("the messages make {lines:?}, and the lines are {known:?}"));
    }
    if let Some(key) = keys
        .after("")
        .find(|key| keys.line(key).is_none() && keys.state(key).is_none())
    {
        return Err(format!("the key {key} is kept without messages or state"));
    }
    let counts = (lines.len(), keys.states().count());
    if counts != (keys.line_count(), keys.state_count()) {
        return Err(format!("{counts:?} lines and states are miscounted in {keys:?}"));
    }
    let bytes = keys.states().map(|(key, state)| state_weight(key, state)).sum();
    if (behind, held, bytes) != (keys.behind, keys.held, keys.state_bytes) {
        return Err(format!(
            "{behind} behind, {held} held and {bytes} bytes are counted as {:?}",
            mailbox.key_summary()
        ));
    }
    let must_wake = !mailbox.overfull_targets.is_empty() || !mailbox.queues.expiring.is_empty();
    if must_wake && mailbox.wake.is_none() {
        return Err("it waits for room or for an expiry, and has no timer".into());
    }
    Ok(())
}
