//! The order of the messages of each key, and the state of the keys.

use std::sync::Arc;

use imbl::OrdMap;
use pando_protocol::keyed::{KeySummary, state_weight};
use pando_protocol::mail::Payload;

use super::{Mailbox, State};

/// The message queue and the actor state of each key in a mailbox. A snapshot stores only the states, each in a record
/// of its own. The queues and counts are rebuilt from the messages and dead letters.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Keys {
    /// The queue of each key that has messages or is blocked by a dead letter.
    pub lines: OrdMap<Arc<str>, KeyLine>,
    /// The state of each key that has one.
    pub states: OrdMap<Arc<str>, Payload>,
    /// The bytes that the states of all keys count against the mailbox's `max_bytes`.
    pub state_bytes: u64,
    /// The number of messages in [`State::Behind`].
    pub behind: u64,
    /// The number of dead letters that block their key.
    pub held: u64,
}

/// The messages of one key, by their numbers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyLine {
    /// The only message of the key that a worker may get, or the dead letter that blocks the key.
    pub first: u64,
    /// The numbers of the messages that wait behind the key's first message, by their position in the key's queue.
    pub behind: OrdMap<u64, u64>,
}

impl Keys {
    /// Returns [`State::Behind`] with the position at the end of the key's queue, where a new message has to wait. It
    /// is `None` if no earlier message or dead letter holds up the key.
    pub(crate) fn place_at_end(&self, key: &str) -> Option<State> {
        let last = self.lines.get(key)?.behind.get_max();
        Some(State::Behind(last.map_or(0, |(place, _)| place + 1)))
    }

    /// Adds a message to the queue of its key.
    pub fn note_message(&mut self, key: &Arc<str>, number: u64, state: State) {
        let line = self.lines.entry(key.clone()).or_default();
        if let State::Behind(place) = state {
            line.behind.insert(place, number);
            self.behind += 1;
        } else {
            line.first = number;
        }
    }

    /// Records that a dead letter blocks its key.
    pub fn note_holder(&mut self, key: &Arc<str>, number: u64) {
        self.lines.entry(key.clone()).or_default().first = number;
        self.held += 1;
    }

    /// Replaces or deletes the state of a key.
    pub fn set_state(&mut self, key: &Arc<str>, state: Option<Payload>) {
        self.state_bytes += state.as_ref().map_or(0, |state| state_weight(key, state));
        let old = match state {
            Some(state) => self.states.insert(key.clone(), state),
            None => self.states.remove(key),
        };
        self.state_bytes -= old.map_or(0, |old| state_weight(key, &old));
    }
}

impl Mailbox {
    /// The counts and sizes that describe the keys of this mailbox.
    pub fn key_summary(&self) -> KeySummary {
        let mut summary = KeySummary::default();
        (summary.states, summary.state_bytes) = (self.keys.states.len() as u64, self.keys.state_bytes);
        (summary.behind, summary.held) = (self.keys.behind, self.keys.held);
        summary
    }

    /// The current state of a key, which a worker gets together with a message of that key.
    pub fn state_of(&self, key: Option<&Arc<str>>) -> Option<Payload> {
        self.keys.states.get(key?).cloned()
    }
}
