//! Stores the event log.
//! It keeps the newest events, and also older ones about requests, nodes and failures. Nearly every command adds an
//! event, while readers hold clones of the state that share the log. So events are stored in small blocks, and adding
//! one copies little.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use crate::command::{Event, EventKind};
use crate::state::event_facts::EventFacts;

/// The number of recent events that the state keeps.
pub const EVENTS_KEPT: usize = 4_096;
/// The number of older events that the state keeps of each class, beyond the last [`EVENTS_KEPT`].
pub const OLDER_KEPT: usize = 1_024;
/// The number of events in one block. A block is stored and dropped as a whole.
const BLOCK: usize = 16;

type Block = Arc<Vec<Arc<Event>>>;

/// The last [`EVENTS_KEPT`] events, and some older ones of each class. The log is serialized and
/// compared as a plain map from number to event.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(from = "BTreeMap<u64, Arc<Event>>", into = "BTreeMap<u64, Arc<Event>>")]
pub struct EventLog {
    /// The full blocks, by the number of their last event. The first one may begin with events that are no longer kept.
    full: OrdMap<u64, Block>,
    newest: Block,
    /// The events that are older than the last [`EVENTS_KEPT`], but are kept because they have a class.
    older: OrdMap<u64, Arc<Event>>,
    /// Their numbers, for each [`EventClass`].
    older_by_class: [OrdSet<u64>; 8],
}

/// The events that are kept longer. Each class has its own limit, so that frequent events cannot push out rare ones.
#[derive(Clone, Copy)]
enum EventClass {
    Request,
    /// A request that programs make in large numbers.
    RoutineRequest,
    NodeChange,
    /// A failure that waits for an operator.
    Failure,
    /// A schedule has skipped a time.
    Skip,
    /// A failure that the cluster handles, and that may repeat quickly.
    Setback,
    Crash,
    /// The beginning or the end of a downtime. No try causes one.
    Downtime,
}

impl EventClass {
    fn of(event: &Event) -> Option<Self> {
        use EventKind::*;
        if let Some(EventFacts::DowntimeBegan { .. } | EventFacts::DowntimeEnded { .. }) = event.facts.as_deref() {
            return Some(Self::Downtime);
        }
        match event.kind {
            _ if event.by.is_some() => Some(if event.is_routine {
                Self::RoutineRequest
            } else {
                Self::Request
            }),
            NodeUp | NodeLeaving | NodeLeft | NodeLost | NodeDrained | NodeUndrained | NodeRemoved | LeaderElected
            | MemberChanged | RulesRaised => Some(Self::NodeChange),
            TreeFailed | ChildFailed | JobFailed | UpdateHalted | TreeReverted | MemberQuarantined | RulePanicked
            | ChildStartedAfresh => Some(Self::Failure),
            ScheduleDisturbed => Some(Self::Skip),
            Escalated | WorkerSick | MessageDead | ChildUnhealthy | ChildUnreachable => Some(Self::Setback),
            _ => event.is_crash.then_some(Self::Crash),
        }
    }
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

    /// The events from this number on, including the older ones that are kept.
    pub fn since(&self, number: u64) -> impl DoubleEndedIterator<Item = &Arc<Event>> {
        let first = number.max(self.first_number().unwrap_or(0));
        let blocks = self.full.range(first..).map(|(_, block)| block).chain([&self.newest]);
        let recent = blocks
            .flat_map(|block| block.iter())
            .filter(move |event| event.number >= first);
        self.older.range(number..).map(|(_, event)| event).chain(recent)
    }

    /// Adds an event with a higher number than all others.
    pub fn push(&mut self, event: Arc<Event>) {
        if let Some(leaving) = self.first()
            && self.count() == EVENTS_KEPT
            && let Some(class) = EventClass::of(leaving)
        {
            let leaving = leaving.clone();
            let class = &mut self.older_by_class[class as usize];
            class.insert(leaving.number);
            self.older.insert(leaving.number, leaving);
            if class.len() > OLDER_KEPT
                && let Some(oldest) = class.remove_min()
            {
                self.older.remove(&oldest);
            }
        }
        self.push_and_forget(event);
    }

    /// Works like [`Self::push`], but keeps an older event only if it has an author, as version 7 of the rules requires.
    pub(crate) fn push_keeping_requests(&mut self, event: Arc<Event>) {
        if self.first().is_some_and(|first| first.by.is_some()) {
            self.push(event);
        } else {
            self.push_and_forget(event);
        }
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
        Arc::make_mut(block)
            .iter_mut()
            .find(|event| event.number == number)
            .map(Arc::make_mut)
    }

    fn stored(&self) -> usize {
        self.full.len() * BLOCK + self.newest.len()
    }
}

impl PartialEq for EventLog {
    fn eq(&self, other: &Self) -> bool {
        (self.full.ptr_eq(&other.full) && self.newest == other.newest && self.older == other.older)
            || self.values().rev().eq(other.values().rev())
    }
}

impl Eq for EventLog {}

impl fmt::Debug for EventLog {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_map()
            .entries(self.values().map(|event| (event.number, event)))
            .finish()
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
