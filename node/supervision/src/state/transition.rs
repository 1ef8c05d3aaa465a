//! Defines the application of one command: the state that it changes, its events and its follow-up work.

use std::sync::Arc;
use std::time::Duration;

use pando_protocol::ids::{NodeName, Path};

use crate::command::{Event, EventKind};
use crate::state::agenda::Agenda;
use crate::state::cluster::Cluster;
use crate::state::colocated::{CachedView, ColocationCache};
use crate::state::event_facts::EventFacts;
use crate::state::index::StaleEntries;
use crate::state::placement_queue::FailedRequests;
use crate::state::spec_change::SpecChange;
use crate::state::working_state::WorkingState;
use crate::versions::{AUTOMATIC_FOLLOW_UPS, KEEP_EVENTS_BY_CLASS, KEEP_REQUEST_EVENTS};

/// The context in which one command from the Raft log is applied: the cluster state, the events so far, the follow-up
/// work and some caches. All code that changes members or nodes works through it.
pub(crate) struct Transition<'a> {
    pub cluster: WorkingState<'a>,
    pub agenda: Agenda,
    /// What placement has already tried in vain.
    pub failed_requests: FailedRequests,
    /// The members that start later or keep their old spec, while a new spec is being applied.
    pub spec_change: SpecChange,
    pub(super) colocation: ColocationCache,
    pub(super) stale: StaleEntries,
    /// The work done so far. Once it reaches `steps::STEP`, further work is deferred so that other commands can run.
    pub(super) work: usize,
    events: Vec<Event>,
    wall: u64,
}

impl<'a> Transition<'a> {
    pub fn new(cluster: &'a mut Cluster, wall: u64) -> Self {
        Self {
            agenda: Agenda::new(cluster.follows(AUTOMATIC_FOLLOW_UPS)),
            cluster: WorkingState(cluster),
            failed_requests: FailedRequests::default(),
            spec_change: SpecChange::default(),
            colocation: ColocationCache::default(),
            stale: StaleEntries::default(),
            work: 0,
            events: Vec::new(),
            wall,
        }
    }

    /// The cluster time of the command.
    pub fn now(&self) -> Duration {
        self.cluster.head.now
    }

    /// The wall-clock time of the command, in milliseconds since the Unix epoch.
    pub fn wall(&self) -> u64 {
        self.wall
    }

    /// The state, with the cached counts of colocated children.
    pub fn view(&self) -> CachedView<'_> {
        CachedView {
            cluster: &self.cluster,
            counted: Some(&self.colocation),
        }
    }

    /// Whether the cached counts of colocated children match the state.
    pub fn is_cache_true(&mut self) -> bool {
        self.colocation.is_true(&self.cluster)
    }

    /// Borrows the four things that the mailbox code changes: the cluster state, the events, the work counter and the
    /// list of follow-up work.
    pub fn parts_for_mail(&mut self) -> (&mut Cluster, &mut Vec<Event>, &mut usize, &mut Agenda) {
        (self.cluster.0, &mut self.events, &mut self.work, &mut self.agenda)
    }

    /// Adds an event whose text is stored in the state, as all events were up to version 6 of the rules. New kinds of
    /// events use [`Self::report`], which stores only their facts.
    pub fn event(&mut self, kind: EventKind, path: Option<&Path>, node: Option<&NodeName>, text: String) {
        self.events
            .push(self.cluster.0.add_event(kind, path, node, text, None, self.wall));
    }

    /// Adds an event that stores only structured facts. Its text is generated from them when the event is read.
    pub fn report(&mut self, path: &Path, node: Option<&NodeName>, facts: EventFacts) {
        self.events.push(self.cluster.0.add_event(
            facts.kind(),
            Some(path),
            node,
            String::new(),
            Some(facts),
            self.wall,
        ));
    }

    /// Adds an event about the whole cluster, so it names no path or node. The event stores only structured facts, from
    /// which its text is generated when it is read.
    pub fn report_about_cluster(&mut self, facts: EventFacts) {
        self.events.push(
            self.cluster
                .0
                .add_event(facts.kind(), None, None, String::new(), Some(facts), self.wall),
        );
    }

    /// The events so far.
    pub fn events(&self) -> &[Event] {
        &self.events
    }

    /// Applies `edit` to the events of this command from the index `first` on, and to their copies in the cluster
    /// state.
    pub fn edit_events(&mut self, first: usize, edit: impl Fn(&mut Event)) {
        for event in &mut self.events[first..] {
            edit(event);
            if let Some(stored) = self.cluster.0.events.get_mut(event.number) {
                edit(stored);
            }
        }
    }

    pub fn into_events(self) -> Vec<Event> {
        self.events
    }
}

impl Cluster {
    pub(crate) fn add_event(
        &mut self,
        kind: EventKind,
        path: Option<&Path>,
        node: Option<&NodeName>,
        stored_text: String,
        facts: Option<EventFacts>,
        wall: u64,
    ) -> Event {
        let number = self.head.next_event;
        self.head.next_event += 1;
        let event = Event {
            number,
            at: self.head.now,
            wall,
            path: path.cloned(),
            node: node.cloned(),
            kind,
            stored_text,
            by: None,
            is_routine: false,
            is_crash: false,
            facts: facts.map(Box::new),
        };
        match self.follows(KEEP_REQUEST_EVENTS) {
            true if self.follows(KEEP_EVENTS_BY_CLASS) => self.events.push(Arc::new(event.clone())),
            true => self.events.push_keeping_requests(Arc::new(event.clone())),
            false => self.events.push_and_forget(Arc::new(event.clone())),
        }
        event
    }
}
