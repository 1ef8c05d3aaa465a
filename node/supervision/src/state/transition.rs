//! One application of a command: the state being changed, and what happened on the way.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pando_protocol::cause::CauseChain;
use pando_protocol::ids::{NodeName, Path, SessionId};
use pando_protocol::spec::ProcessSpec;

use crate::command::{Event, EventKind};
use crate::probes::look;
use crate::state::cluster::{
    Body, Cluster, Group, Member, Node, Process, ProcessPhase, RunOutage, Session, Supervisor, SupervisorPhase,
};
use crate::state::colocated::{CachedView, ColocationCache};
use crate::state::event_facts::EventFacts;
use crate::state::groups::Requirements;
use crate::state::sharing::Compared;

/// The state being changed, and what happened on the way.
pub(crate) struct Transition<'a> {
    pub cluster: &'a mut Cluster,
    /// What happened.
    pub events: Vec<Event>,
    /// The wall clock of the stamp, for people.
    pub wall: u64,
    /// Children that began to wait, or whose delay ended, and are to be placed before this application ends.
    pub to_place: BTreeSet<(u64, Path)>,
    /// Those that found no place for the first time since they began to wait: told before this application ends.
    pub begin_to_wait: BTreeSet<Path>,
    /// Supervisors that keep a child which found no place together with others, so that all may have to move.
    pub to_gather: BTreeSet<Path>,
    /// Whether a node came or room was freed, so that all who wait are to be tried again.
    pub room_changed: bool,
    /// Members that changed: the groups they belong to are looked at before this application ends.
    pub unsettled: BTreeSet<Path>,
    /// What the rules for mailboxes have left to do.
    pub mail_effects: MailEffects,
    /// What those wait for that no node can take, since room was last freed.
    pub without_room: BTreeMap<Requirements, String>,
    /// What was counted of the members.
    pub counted: ColocationCache,
    /// Supervisors of `to_gather` below which nothing runs yet. They return there when their first child is assigned.
    pub to_gather_later: BTreeSet<Path>,
    /// Members that changed since the queues of the index were updated.
    pub unindexed: Vec<Path>,
    /// Members that changed since the last search among siblings.
    pub unsearched: Vec<Path>,
    /// The last comparison of two process specs.
    pub compared: Compared,
    /// The members that the spec being applied adds, and that must wait for removed ones.
    pub to_postpone: BTreeSet<Path>,
    /// The processes that keep this old spec instead of getting the one that is being applied.
    pub kept_back: BTreeMap<Path, Arc<ProcessSpec>>,
    /// Changed members that a rolling update or the gate of a dependency may wait for.
    pub to_pace: BTreeSet<Path>,
    /// The roots of trees whose last removed member may have ended.
    pub to_hand_over: BTreeSet<Path>,
    /// Changed members whose pools or dependents may take their next turn.
    pub to_turn: BTreeSet<Path>,
    /// Whether the children with `count = "every_node"` may no longer match the nodes.
    pub nodes_changed: bool,
    /// The work done so far, in the units of `steps.rs`.
    pub work: usize,
}

impl<'a> Transition<'a> {
    pub fn new(cluster: &'a mut Cluster, wall: u64) -> Self {
        Self {
            cluster,
            events: Default::default(),
            wall,
            to_place: Default::default(),
            begin_to_wait: Default::default(),
            to_gather: Default::default(),
            room_changed: Default::default(),
            unsettled: Default::default(),
            mail_effects: Default::default(),
            without_room: Default::default(),
            counted: Default::default(),
            to_gather_later: BTreeSet::new(),
            unindexed: Vec::new(),
            unsearched: Vec::new(),
            compared: Compared::default(),
            to_postpone: BTreeSet::new(),
            kept_back: BTreeMap::new(),
            to_pace: BTreeSet::new(),
            to_hand_over: BTreeSet::new(),
            to_turn: BTreeSet::new(),
            nodes_changed: false,
            work: 0,
        }
    }

    pub fn now(&self) -> Duration {
        self.cluster.head.now
    }

    /// The member at `path`, to be changed. Only called with paths that are known to exist.
    pub fn member(&mut self, path: &Path) -> &mut Member {
        look();
        self.reindex(path);
        // A panic here is a bug of ours: `apply` is restored and answered *internal* by whoever calls it.
        let member = self.cluster.members.get_mut(path).unwrap_or_else(|| panic!("no member {path}"));
        match &member.body {
            Body::Process(_) => self.counted.note(path),
            Body::Supervisor(_) => self.counted.clear(),
        }
        Arc::make_mut(member)
    }

    pub fn process(&mut self, path: &Path) -> &mut Process {
        match &mut self.member(path).body {
            Body::Process(process) => process,
            Body::Supervisor(_) => panic!("{path} is a supervisor"),
        }
    }

    /// What an outage means for the run at `path`, to be changed.
    pub fn outage(&mut self, path: &Path) -> Option<&mut RunOutage> {
        let ProcessPhase::Assigned(run) = &mut self.process(path).phase else { return None };
        run.outage.as_deref_mut()
    }

    /// Sets or clears the time from which an unreachable run counts as ended.
    pub fn set_lost_at(&mut self, path: &Path, at: Option<Duration>) {
        let Some(outage) = self.outage(path) else { return };
        if let Some(former) = std::mem::replace(&mut outage.lost_at, at) {
            self.cluster.timers.remove(&(former, path.clone()));
        }
        self.cluster.timers.extend(at.map(|at| (at, path.clone())));
    }

    pub fn supervisor(&mut self, path: &Path) -> &mut Supervisor {
        match &mut self.member(path).body {
            Body::Supervisor(supervisor) => supervisor,
            Body::Process(_) => panic!("{path} is a process"),
        }
    }

    pub fn node(&mut self, name: &NodeName) -> &mut Node {
        self.counted.clear();
        self.nodes_changed = true;
        let node = self.cluster.nodes.get_mut(name).unwrap_or_else(|| panic!("no node {name}"));
        Arc::make_mut(node)
    }

    pub fn session(&mut self, node: &NodeName, id: SessionId) -> Option<&mut Session> {
        self.cluster.session_mut(node, id)
    }

    /// Notes that what should run under a session changed.
    pub fn touch(&mut self, node: &NodeName, id: SessionId) {
        if let Some(session) = self.session(node, id) {
            session.revision += 1;
        }
    }

    /// Adds an event with a stored sentence, as rules version 6 does. New events use [`Self::report`].
    pub fn event(&mut self, kind: EventKind, path: Option<&Path>, node: Option<&NodeName>, text: String) {
        self.events.push(self.cluster.add_event(kind, path, node, text, None, self.wall));
    }

    /// Adds an event whose sentence the readers make.
    pub fn report(&mut self, path: &Path, node: Option<&NodeName>, facts: EventFacts) {
        self.events.push(self.cluster.add_event(facts.kind(), Some(path), node, String::new(), Some(facts), self.wall));
    }

    /// Works like [`Self::report`] for an event without a path or a node.
    pub fn report_about_cluster(&mut self, facts: EventFacts) {
        self.events.push(self.cluster.add_event(facts.kind(), None, None, String::new(), Some(facts), self.wall));
    }
}

impl Cluster {
    pub(crate) fn session_mut(&mut self, node: &NodeName, id: SessionId) -> Option<&mut Session> {
        Arc::make_mut(self.nodes.get_mut(node)?).sessions.get_mut(&id)
    }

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
        let (at, path, node, facts) = (self.head.now, path.cloned(), node.cloned(), facts.map(Box::new));
        let event = Event { number, at, wall, path, node, kind, stored_text, by: None, is_routine: false, facts };
        match self.follows(crate::versions::RULES_7) {
            true => self.events.push(Arc::new(event.clone())),
            false => self.events.push_and_forget(Arc::new(event.clone())),
        }
        event
    }
}

impl Transition<'_> {
    pub fn set_group(&mut self, path: &Path, group: Group) {
        let supervisor = self.supervisor(path);
        let before = supervisor.taken_down().iter().next().cloned();
        if let SupervisorPhase::Up { group: known, .. } = &mut supervisor.phase {
            *known = group;
        }
        if supervisor.taken_down().iter().next() != before.as_ref() {
            self.reindex_leaving(path);
        }
        self.unsettled.insert(path.clone());
    }

    /// The state as it is now.
    pub fn view(&self) -> CachedView<'_> {
        CachedView { cluster: self.cluster, counted: Some(&self.counted) }
    }
}

/// What remains to be done before the command ends.
#[derive(Default)]
pub(crate) struct MailEffects {
    /// Mailboxes that may have something to deliver.
    pub(crate) changed: BTreeSet<Path>,
    /// Before version 7 of the rules: earlier crashes whose payer is known now.
    pub rulings: Vec<Ruling>,
    /// Before version 4 of the rules: earlier crashes for which a restart budget must pay.
    pub late_charges: Vec<(Path, Arc<CauseChain>)>,
}

/// Says who pays for the endings in a worker's history that have `pending` as their payer.
pub(crate) struct Ruling {
    pub worker: Path,
    pub pending: String,
    /// Whether a restart budget pays. Then `text` is the reason; otherwise it names the payer.
    pub is_for_budget: bool,
    pub text: String,
}
