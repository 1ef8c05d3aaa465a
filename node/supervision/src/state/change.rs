//! One application of a command: the state being changed, and what happened on the way.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pando_protocol::cause::{Cause, CauseChain, CauseClass};
use pando_protocol::ids::{NodeName, Path, SessionId};
use pando_protocol::spec::Intensity;

use crate::command::{Event, EventKind};
use crate::mail::context::{Mail, MailEffects};
use crate::placement::choice::Kind;
use crate::placement::counted::Counted;
use crate::probes::look;
use crate::state::cluster::{Body, Cluster, HistoryEntry, Member, Node, Process, Session, Supervisor};
use crate::tree::diff::Compared;
use crate::versions::{RULES_3, RULES_4};

/// Events that the state keeps.
pub const EVENTS_KEPT: usize = 4_096;
/// Folded endings that are kept of each member.
pub const HISTORY_KEPT: usize = 100;

/// The state being changed, and what happened on the way.
pub(crate) struct Change<'a> {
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
    pub without_room: BTreeMap<Kind, String>,
    /// What was counted of the members.
    pub counted: Counted,
    /// Supervisors of `to_gather` below which nothing runs yet. They return there when their first child is assigned.
    pub to_gather_later: BTreeSet<Path>,
    /// Members that changed since the queues of the index were updated.
    pub unindexed: BTreeSet<Path>,
    /// Members that changed since the last search among siblings.
    pub unsearched: BTreeSet<Path>,
    /// The last comparison of two process specs.
    pub compared: Compared,
    /// The members that the spec being applied adds, and that must wait for removed ones.
    pub to_postpone: BTreeSet<Path>,
    /// The roots of trees whose last removed member may have ended.
    pub to_hand_over: BTreeSet<Path>,
    /// The work done so far, in the units of `steps.rs`.
    pub work: usize,
}

impl<'a> Change<'a> {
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
            unindexed: BTreeSet::new(),
            unsearched: BTreeSet::new(),
            compared: Compared::default(),
            to_postpone: BTreeSet::new(),
            to_hand_over: BTreeSet::new(),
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
            Body::Supervisor(_) => self.counted.void(),
        }
        Arc::make_mut(member)
    }

    pub fn process(&mut self, path: &Path) -> &mut Process {
        match &mut self.member(path).body {
            Body::Process(process) => process,
            Body::Supervisor(_) => panic!("{path} is a supervisor"),
        }
    }

    pub fn supervisor(&mut self, path: &Path) -> &mut Supervisor {
        match &mut self.member(path).body {
            Body::Supervisor(supervisor) => supervisor,
            Body::Process(_) => panic!("{path} is a process"),
        }
    }

    pub fn node(&mut self, name: &NodeName) -> &mut Node {
        self.counted.void();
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

    pub fn event(&mut self, kind: EventKind, path: Option<&Path>, node: Option<&NodeName>, text: String) {
        self.events.push(self.cluster.add_event(kind, path, node, text, self.wall));
    }

    /// The rules for mailboxes.
    pub fn mail(&mut self) -> Mail<'_> {
        let Self { cluster, wall, events, work, mail_effects: effects, .. } = self;
        Mail { cluster, wall: *wall, events, work, effects }
    }

    /// Adds an ending to the history of a member, folded with the one before where they are equal.
    pub fn record(&mut self, path: &Path, entry: HistoryEntry) {
        // The text about a budget differs with each charge. Any other text names another payer.
        let ignores_payer = entry.charged || !self.cluster.follows(RULES_4);
        let member = self.member(path);
        match member.history.last_mut() {
            Some(last) if is_same(last, &entry) && (ignores_payer || last.payer == entry.payer) => {
                *last = Arc::new(HistoryEntry { count: last.count + entry.count, first: last.first, ..entry });
            }
            _ => {
                if member.history.len() == HISTORY_KEPT {
                    member.history.remove(0);
                }
                member.history.push(Arc::new(entry));
            }
        }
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
        text: String,
        wall: u64,
    ) -> Event {
        let number = self.head.next_event;
        self.head.next_event += 1;
        let event = Event { number, at: self.head.now, wall, path: path.cloned(), node: node.cloned(), kind, text };
        self.events.insert(number, Arc::new(event.clone()));
        if self.events.len() > EVENTS_KEPT
            && let Some(&(oldest, _)) = self.events.get_min()
        {
            self.events.remove(&oldest);
        }
        event
    }
}

impl Change<'_> {
    /// Records what was decided about an ending.
    pub fn note(&mut self, path: &Path, cause: &Arc<CauseChain>, charged: bool, payer: String, decision: String) {
        self.record(path, history_entry(cause, charged, payer, decision, self.wall));
    }

    /// Completes the record of an ending of a supervisor: an escalation stands there since it began.
    pub fn conclude(&mut self, path: &Path, cause: &Arc<CauseChain>, charged: bool, payer: String, decision: String) {
        let wall = self.wall;
        match self.member(path).history.last_mut() {
            // An escalation has at least two levels, and nothing else is recorded between its beginning and its end.
            Some(last) if cause.levels.len() > 1 && last.cause == *cause => {
                let last = Arc::make_mut(last);
                (last.charged, last.payer, last.decision, last.last) = (charged, payer, decision, wall);
            }
            _ => self.note(path, cause, charged, payer, decision),
        }
    }
}

/// Whether two endings are equal but for when and in which run they happened. Escalations are never folded: each has its own
/// evidence. The node counts, because a runner may say *the same standard error as the last time here*.
fn is_same(a: &HistoryEntry, b: &HistoryEntry) -> bool {
    let [a_cause] = a.cause.levels.as_slice() else { return false };
    let [b_cause] = b.cause.levels.as_slice() else { return false };
    let Cause { path: _, class, message, code, signal, incarnation: _, node, stderr } = a_cause;
    let same_cause = (class, code, signal, node, stderr)
        == (&b_cause.class, &b_cause.code, &b_cause.signal, &b_cause.node, &b_cause.stderr);
    // These messages hold the time that the run took; the others say what a class alone does not.
    let timed = matches!(class, CauseClass::Normal | CauseClass::Crash | CauseClass::ReaperLost);
    same_cause && a.charged == b.charged && (timed || *message == b_cause.message)
}

/// The cause of a supervisor's failure.
pub(crate) fn escalated(path: &Path, message: String) -> Cause {
    Cause {
        path: path.clone(),
        class: CauseClass::Escalated,
        message,
        code: None,
        signal: None,
        incarnation: None,
        node: None,
        stderr: String::new(),
    }
}

/// A list for people: the first few names, and how many more there are.
pub(crate) fn first_few(names: impl IntoIterator<Item = impl ToString>) -> String {
    const SHOWN: usize = 8;
    let mut names = names.into_iter();
    let shown = names.by_ref().take(SHOWN).map(|name| name.to_string()).collect::<Vec<_>>().join(", ");
    match names.count() {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

/// A duration as people say it: `10 s`, `1.5 s`, `182 ms`, `2 m`.
pub(crate) fn human(duration: Duration) -> String {
    let ms = duration.as_millis();
    match ms {
        0..1_000 => format!("{ms} ms"),
        _ if ms.is_multiple_of(60_000) => format!("{} m", ms / 60_000),
        _ if ms.is_multiple_of(1_000) => format!("{} s", ms / 1_000),
        1_000..60_000 => format!("{}.{} s", ms / 1_000, ms % 1_000 / 100),
        _ => format!("{} s", ms / 1_000),
    }
}

/// A budget as people say it: `5 in 10 s`.
pub(crate) fn budget(intensity: Intensity) -> String {
    match intensity {
        Intensity::Limited { max_restarts, within } => format!("{max_restarts} in {}", human(within)),
        Intensity::Unlimited => "unlimited".into(),
    }
}

/// The end of a text, at most `limit` bytes: what the world says must not grow the state.
pub(crate) fn clipped(text: &str, limit: usize) -> &str {
    let from = (text.len().saturating_sub(limit)..=text.len()).find(|at| text.is_char_boundary(*at));
    &text[from.unwrap_or(text.len())..]
}

/// A chain of one level.
pub(crate) fn chain(cause: Cause) -> Arc<CauseChain> {
    Arc::new(CauseChain::of(cause))
}

/// A list of members for a stored text. The older rules name all of them.
pub(crate) fn listed(cluster: &Cluster, names: impl IntoIterator<Item = impl ToString>) -> String {
    if cluster.follows(RULES_3) {
        return first_few(names);
    }
    names.into_iter().map(|name| name.to_string()).collect::<Vec<_>>().join(", ")
}

/// A number with its noun, for a stored text. The older rules always use the plural.
pub(crate) fn quantity(cluster: &Cluster, count: usize, one: &str, many: &str) -> String {
    format!("{count} {}", if count == 1 && cluster.follows(RULES_4) { one } else { many })
}

/// A single ending at the wall-clock time `at`.
pub(crate) fn history_entry(
    cause: &Arc<CauseChain>,
    charged: bool,
    payer: String,
    decision: String,
    at: u64,
) -> HistoryEntry {
    HistoryEntry { cause: cause.clone(), charged, payer, decision, count: 1, first: at, last: at, earlier: Vec::new() }
}

/// A delay in words.
pub(crate) fn when(delay: Duration) -> String {
    if delay.is_zero() { "at once".into() } else { format!("after {}", human(delay)) }
}
