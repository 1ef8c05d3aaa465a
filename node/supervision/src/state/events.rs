//! The event log. It keeps the newest events, and also some older ones that record who made a request. Nearly every
//! command adds an event, while readers hold clones of the state that share the log. So events are stored in small
//! blocks, and adding one copies little.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use crate::command::Event;

/// The number of recent events that the state keeps.
pub const EVENTS_KEPT: usize = 4_096;
/// Events that record who made a request are kept longer than the last [`EVENTS_KEPT`]. This is the most such older
/// events for routine requests, which programs make in large numbers. The same number is kept again for all other
/// requests.
pub const AUTHORED_KEPT: usize = 1_024;
/// The number of events in one block. A block is stored and dropped as a whole.
const BLOCK: usize = 16;

type Block = Arc<Vec<Arc<Event>>>;

/// The last [`EVENTS_KEPT`] events, and some older ones that record who made a request. The log is serialized and
/// compared as a plain map from number to event.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(from = "BTreeMap<u64, Arc<Event>>", into = "BTreeMap<u64, Arc<Event>>")]
pub struct EventLog {
    /// The full blocks, by the number of their last event. The first one may begin with events that are no longer kept.
    full: OrdMap<u64, Block>,
    newest: Block,
    /// The events that are older than the last [`EVENTS_KEPT`], but are kept because they record who made a request.
    authored: OrdMap<u64, Arc<Event>>,
    /// The numbers of the old events that are kept because they record who made a request. Index 1 has those of routine
    /// requests, which programs make in large numbers, and index 0 has the others. Each set has its own size limit, so
    /// that routine events cannot push out the others.
    authored_by_class: [OrdSet<u64>; 2],
}

impl EventLog {
    /// The number of recent events.
    pub fn count(&self) -> usize {
        self.stored().min(EVENTS_KEPT)
    }

    /// The number of the oldest of the last [`EVENTS_KEPT`] events. From this number on, the log has no gaps.
    pub fn first_number(&self) -> Option<u64> {
        self.first().map(|event| event.number)
    }

    fn first(&self) -> Option<&Arc<Event>> {
        let block = self.full.get_min().map_or(&self.newest, |(_, block)| block);
        block.get(self.stored() - self.count())
    }

    /// All events, the oldest first.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = &Arc<Event>> {
        self.since(0)
    }

    /// The events from this number on, including old ones that are kept only because they record who made a request.
    pub fn since(&self, number: u64) -> impl DoubleEndedIterator<Item = &Arc<Event>> {
        let first = number.max(self.first_number().unwrap_or(0));
        let blocks = self.full.range(first..).map(|(_, block)| block).chain([&self.newest]);
        let recent = blocks.flat_map(|block| block.iter()).filter(move |event| event.number >= first);
        self.authored.range(number..).map(|(_, event)| event).chain(recent)
    }

    /// Adds an event with a higher number than all others.
    pub fn push(&mut self, event: Arc<Event>) {
        let leaving = self.first().filter(|first| self.count() == EVENTS_KEPT && first.by.is_some());
        if let Some(leaving) = leaving.cloned() {
            let class = &mut self.authored_by_class[usize::from(leaving.is_routine)];
            class.insert(leaving.number);
            self.authored.insert(leaving.number, leaving);
            if class.len() > AUTHORED_KEPT
                && let Some(oldest) = class.remove_min()
            {
                self.authored.remove(&oldest);
            }
        }
        self.push_and_forget(event);
    }

    /// Adds an event, and drops the oldest one if the log is full. Unlike [`Self::push`], this drops it even if it
    /// records who made a request, as the rules before version 7 require.
    pub(crate) fn push_and_forget(&mut self, event: Arc<Event>) {
        let number = event.number;
        match Arc::get_mut(&mut self.newest) {
            Some(newest) => newest.push(event),
            None => self.newest = Arc::new(self.newest.iter().cloned().chain([event]).collect()),
        }
        if self.newest.len() == BLOCK {
            self.full.insert(number, std::mem::take(&mut self.newest));
            if self.stored() == EVENTS_KEPT + BLOCK
                && let Some(&(oldest, _)) = self.full.get_min()
            {
                self.full.remove(&oldest);
            }
        }
    }

    pub(crate) fn get_mut(&mut self, number: u64) -> Option<&mut Event> {
        let block = match self.full.get_next(&number) {
            Some((&last, _)) => self.full.get_mut(&last)?,
            None => &mut self.newest,
        };
        Arc::make_mut(block).iter_mut().find(|event| event.number == number).map(Arc::make_mut)
    }

    fn stored(&self) -> usize {
        self.full.len() * BLOCK + self.newest.len()
    }
}

impl PartialEq for EventLog {
    fn eq(&self, other: &Self) -> bool {
        (self.full.ptr_eq(&other.full) && self.newest == other.newest && self.authored == other.authored)
            || self.values().rev().eq(other.values().rev())
    }
}

impl Eq for EventLog {}

impl fmt::Debug for EventLog {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_map().entries(self.values().map(|event| (event.number, event))).finish()
    }
}

impl FromIterator<Arc<Event>> for EventLog {
    fn from_iter<I: IntoIterator<Item = Arc<Event>>>(events: I) -> Self {
        let mut log = Self::default();
        events.into_iter().for_each(|event| log.push(event));
        log
    }
}

impl From<BTreeMap<u64, Arc<Event>>> for EventLog {
    fn from(events: BTreeMap<u64, Arc<Event>>) -> Self {
        events.into_values().collect()
    }
}

impl From<EventLog> for BTreeMap<u64, Arc<Event>> {
    fn from(log: EventLog) -> Self {
        log.values().map(|event| (event.number, event.clone())).collect()
    }
}
