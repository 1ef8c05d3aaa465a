//! Nodes: their sessions, what their runners report, and what their loss means.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use imbl::OrdSet;
use pando_protocol::ids::{Incarnation, NodeName, Path, SessionId};
use pando_protocol::rejection::Rejection;
use pando_protocol::session::{Observation, SessionRequest};
use pando_protocol::spec::Restart;

use crate::command::{Done, EndProof, EventKind, Outcome};
use crate::endings::causes::MAX_WHY;
use crate::endings::exits::Over;
use crate::endings::intensity::dice;
use crate::state::change::{Change, clipped, first_few};
use crate::state::cluster::{Node, ProcessPhase, Run, Session, Stage, StopReason};

/// Nodes that a cluster can know.
pub const MAX_NODES: usize = 10_000;
/// Where no node was up, what waits is placed so much after the first one came back, so that it is spread over those that come with it.
const RETURN_TOGETHER: Duration = Duration::from_secs(1);
/// Starts of one loss that are not held back.
const FREE_STARTS: usize = 50;
/// The pause between two starts beyond those, over the whole cluster: 50 a second.
const BRAKE_STEP: Duration = Duration::from_millis(20);
/// The most by which the first of those is moved at random.
const BRAKE_JITTER_MS: u64 = 1_000;

impl Change<'_> {
    /// A runner asks for a session: grants it, and ends those that it proves over.
    pub fn grant_session(&mut self, mut request: SessionRequest) -> Outcome {
        let name = request.node.clone();
        if let Some(granted) = self.granted(&name, request.nonce) {
            return Ok(Done::Granted(granted));
        }
        if !self.cluster.nodes.contains_key(&name) && self.cluster.nodes.len() >= MAX_NODES {
            let what =
                format!("{} nodes (`pando node remove` forgets those that are gone)", self.cluster.nodes.len() + 1);
            return Err(Rejection::TooMany { what, limit: MAX_NODES as u64 });
        }
        for over in std::mem::take(&mut request.proven_over) {
            // Few are known, however many are named.
            if self.cluster.session(&name, over).is_some() && request.stopped.contains(&over) {
                self.had_left(&name, over);
            }
            self.end_session(&name, over, "its processes are proven gone");
        }
        Ok(Done::Granted(self.begin_session(request)))
    }

    /// Older sessions stay beside the new one until it is known that nothing of them runs. That is known at once of those under
    /// which nothing counts as running: nothing ever will, since only the current one is given work. So requests that were
    /// granted late, one after the other, leave nothing behind.
    fn begin_session(&mut self, request: SessionRequest) -> SessionId {
        let SessionRequest { node: name, nonce, address, role, labels, slots, pid, proven_over: _, stopped: _ } =
            request;
        let id = SessionId(self.cluster.head.next_session);
        self.cluster.head.next_session += 1;
        self.release_places_on(&name);
        let (since, assigned, kept) = (self.now(), OrdSet::new(), OrdSet::new());
        let session = Session {
            nonce,
            since,
            observed: 0,
            leaving: false,
            assigned,
            kept,
            used: 0,
            revision: 0,
            silent: false,
            deliveries: Default::default(),
            last_delivery: 0,
        };
        let known = self.cluster.nodes.get(&name);
        let (losses, drained) = known.map_or((0, false), |known| (known.losses, known.drained));
        let mut sessions = known.map_or_else(BTreeMap::new, |known| known.sessions.clone());
        sessions.retain(|_, older| !older.assigned.is_empty());
        sessions.insert(id, session);
        let labels = labels.into_iter().collect();
        let node = Node { address, role, labels, slots, pid, current: Some(id), drained, sessions, losses, rules: 0 };
        self.counted.void();
        let others_may_come = self.others_may_come(&name);
        self.cluster.nodes.insert(name.clone(), Arc::new(node));
        self.room_changed = true;
        self.keep_room_for_braked(&name, id);
        if others_may_come {
            self.hold_back_what_waits(RETURN_TOGETHER);
        }
        self.event(EventKind::NodeUp, None, Some(&name), format!("{name} is up (session {id})"));
        id
    }

    /// Records the version of a node. Children that waited for a newer node may fit now.
    pub fn node_knows(&mut self, name: &NodeName, session: SessionId, rules: u32) -> Outcome {
        let node = self.cluster.nodes.get_mut(name).filter(|node| node.current == Some(session));
        Arc::make_mut(node.ok_or(Rejection::SessionOver(session))?).rules = rules;
        self.room_changed = true;
        Ok(Done::Rules(rules))
    }

    /// Whether no node is up, and others than this one are known that could take children.
    fn others_may_come(&self, name: &NodeName) -> bool {
        let mut nodes = self.cluster.nodes.iter();
        let is_down = nodes.clone().all(|(_, node)| node.current.is_none());
        is_down && nodes.any(|(other, node)| other != name && !node.drained)
    }

    /// The session that answered the request with this nonce, where it is not known to be over: a repeated request gets it
    /// again, whatever came meanwhile.
    fn granted(&self, name: &NodeName, nonce: u64) -> Option<SessionId> {
        let node = self.cluster.nodes.get(name)?;
        node.sessions.iter().find(|(_, session)| session.nonce == nonce).map(|(id, _)| *id)
    }

    /// A session is over: what ran under it is started elsewhere.
    pub fn session_over(&mut self, node: &NodeName, session: SessionId, proof: EndProof) -> Outcome {
        if self.cluster.session(node, session).is_none() {
            return Ok(Done::Ended); // Told twice: nothing is left to do.
        }
        match proof {
            EndProof::Obituary(how) => {
                self.end_session(node, session, &format!("{} (obituary)", clipped(&how, MAX_WHY)));
            }
            EndProof::Lease => self.fall_silent(node, session),
        }
        Ok(Done::Ended)
    }

    pub fn end_session(&mut self, name: &NodeName, id: SessionId, how: &str) {
        let Some(ended) = self.cluster.session(name, id) else { return };
        let lost: Vec<Path> = ended.assigned.iter().cloned().collect();
        let was_silent = ended.silent; // Told and counted when it fell silent.
        let at_rest = (ended.leaving || was_silent) && lost.is_empty();
        let brakes = self.brakes(lost.len());
        if !at_rest {
            self.node(name).losses += u64::from(!was_silent);
            let text = format!("{name} lost: {how} · {}", what_ran(&lost));
            self.event(EventKind::NodeLost, None, Some(name), text);
        }
        // The session goes first, so that nothing is placed under it while its runs end.
        let node = self.node(name);
        if node.current == Some(id) {
            node.current = None;
            self.release_places_on(name);
            self.room_changed = true; // Groups that looked at it first may do without it.
        }
        self.mail().mail_lost(name, id, how);
        for (path, brake) in lost.iter().zip(brakes) {
            let Some(run) = self.cluster.run(path).cloned() else { continue };
            self.run_over(path, run, Over::Lost { how: how.to_owned(), brake });
        }
        self.node(name).sessions.remove(&id);
    }

    /// How long each of `count` starts after a loss is held back: the first ones not at all, the rest in one queue of the
    /// whole cluster, which begins at a time that differs from loss to loss.
    pub fn brakes(&mut self, count: usize) -> Vec<Duration> {
        if count <= FREE_STARTS {
            return vec![Duration::ZERO; count];
        }
        let now = self.now();
        let jitter = Duration::from_millis(dice_of(self.cluster.head.next_incarnation) % BRAKE_JITTER_MS);
        self.cluster.head.brake = self.cluster.head.brake.max(now.saturating_add(jitter));
        let mut brakes = vec![Duration::ZERO; FREE_STARTS];
        for _ in FREE_STARTS..count {
            self.cluster.head.brake = self.cluster.head.brake.saturating_add(BRAKE_STEP);
            brakes.push(self.cluster.head.brake.saturating_sub(now));
        }
        brakes
    }

    /// The same for `count` children of a supervisor that starts: all at once, but while starts after a loss are held back. What
    /// waited for its turn then would have it at once, if only what is above it were restarted.
    pub fn brakes_of_a_start(&mut self, count: usize) -> Vec<Duration> {
        let is_braked = self.cluster.head.brake > self.now();
        if is_braked { self.brakes(count) } else { vec![Duration::ZERO; count] }
    }

    /// A runner tells what happened. Numbers go up by one; what was applied already changes nothing.
    pub fn observe(&mut self, node: &NodeName, id: SessionId, number: u64, observation: Observation) -> Outcome {
        let Some(session) = self.session(node, id) else { return Err(Rejection::SessionOver(id)) };
        let expected = session.observed + 1;
        if number < expected {
            return Ok(Done::Observed(session.observed));
        }
        if number > expected {
            return Err(Rejection::OutOfOrder { got: number, expected });
        }
        session.observed = number;
        match observation {
            Observation::Started { path, incarnation, pid, is_ready } => {
                self.run_started(&path, incarnation, node, id, pid);
                if is_ready {
                    self.run_ready(&path, incarnation, node, id);
                }
            }
            Observation::Ready { path, incarnation } => self.run_ready(&path, incarnation, node, id),
            Observation::Exited { path, incarnation, exit, started } => {
                if let Some(run) = self.run_of(&path, incarnation, node, id) {
                    self.run_over(&path, run, Over::Exited { exit, started });
                    self.go_on_leaving_after(&path, node, id);
                }
            }
            Observation::NeverStarted { path, incarnation } => {
                let run = self.run_of(&path, incarnation, node, id).filter(|run| run.stopping.is_some());
                if let Some(run) = run {
                    self.run_over(&path, run, Over::NeverStarted);
                    self.go_on_leaving_after(&path, node, id);
                }
            }
            Observation::Stopping { path, incarnation } => {
                let leaves = self.cluster.session(node, id).is_some_and(|session| session.leaving);
                if leaves && self.run_of(&path, incarnation, node, id).is_some() {
                    self.stop_run(&path, StopReason::Shutdown);
                }
            }
            Observation::Leaving => self.leaving(node, id),
            Observation::Left => self.left(node, id),
            Observation::Kept { sessions, runs } => self.take_over(node, id, &sessions, &runs),
            Observation::WorkerReady { path, incarnation, readiness } => {
                if let Some(run) = self.run_of(&path, incarnation, node, id) {
                    self.mail().worker_ready(&path, &run, readiness);
                }
            }
            Observation::Settled(settlements) => self.settled(node, id, settlements),
        }
        Ok(Done::Observed(number))
    }

    /// The run that is meant, where it counts as running under this session. Words about any other are late.
    pub fn run_of(&self, path: &Path, incarnation: Incarnation, node: &NodeName, session: SessionId) -> Option<Run> {
        let run = self.cluster.run(path)?;
        let is_meant = run.incarnation == incarnation && run.node == *node && run.session == session;
        is_meant.then(|| run.clone())
    }

    fn run_started(&mut self, path: &Path, incarnation: Incarnation, node: &NodeName, session: SessionId, pid: u32) {
        let Some(run) = self.run_of(path, incarnation, node, session) else { return };
        if run.stage != Stage::Assigned {
            return;
        }
        let at = self.now();
        let process = self.process(path);
        process.refused_by.clear();
        process.refusals.remove(node);
        if let ProcessPhase::Assigned(run) = &mut self.process(path).phase {
            run.stage = Stage::Started { pid, at };
        }
        let after = crate::state::change::human(at.saturating_sub(run.since));
        let text = format!("{path} started on {node} as incarnation {incarnation}, {after} after it was assigned");
        self.event(EventKind::ChildStarted, Some(path), Some(node), text);
    }

    fn run_ready(&mut self, path: &Path, incarnation: Incarnation, node: &NodeName, session: SessionId) {
        if self.run_of(path, incarnation, node, session).is_none() {
            return;
        }
        let ProcessPhase::Assigned(run) = &mut self.process(path).phase else { return };
        let Stage::Started { pid, at } = run.stage else { return };
        run.stage = Stage::Ready { pid, at };
        self.unsettled.insert(path.clone());
        let text = format!("{path} is ready on {node} (incarnation {incarnation})");
        self.event(EventKind::ChildReady, Some(path), Some(node), text);
    }

    /// The runner's own word that nothing runs and nothing ever will: the session is over without a loss.
    fn left(&mut self, name: &NodeName, id: SessionId) {
        let Some(session) = self.session(name, id) else { return };
        session.leaving = true;
        // A runner that goes says *leaving* before.
        let is_first_word = session.observed == 1;
        if is_first_word {
            self.never_began(name, id);
        }
        self.end_session(name, id, "it left with children that had not ended");
        let text = match is_first_word {
            true => format!("{name} did not begin session {id}, which was granted too late"),
            false => format!("{name} left"),
        };
        self.event(EventKind::NodeLeft, None, Some(name), text);
    }

    /// A node had gone in good order, and no majority was there to hear it, as where a whole cluster is stopped.
    fn had_left(&mut self, name: &NodeName, id: SessionId) {
        let Some(session) = self.session(name, id) else { return };
        session.leaving = true;
        for path in session.assigned.clone() {
            self.stop_run(&path, StopReason::Shutdown);
            // Whether it had begun is not known, and a temporary child never runs twice.
            let (at, is_temporary) = (self.now(), self.member(&path).restart == Restart::Temporary);
            if let ProcessPhase::Assigned(run) = &mut self.process(&path).phase
                && is_temporary
                && run.stage == Stage::Assigned
            {
                run.stage = Stage::Started { pid: 0, at };
            }
        }
        let count = self.cluster.session(name, id).map_or(0, |session| session.assigned.len());
        let mut brakes = self.brakes(count).into_iter();
        self.end_without_loss(name, id, || Over::Stopped { brake: brakes.next().unwrap_or_default() });
        self.event(EventKind::NodeLeft, None, Some(name), format!("{name} had left: it is back"));
    }

    /// A session was granted so late that its runner did not want it any more: nothing ran under it, so nothing is lost, and
    /// what was assigned meanwhile is placed again.
    fn never_began(&mut self, name: &NodeName, id: SessionId) {
        self.end_without_loss(name, id, || Over::NeverStarted);
    }

    fn end_without_loss(&mut self, name: &NodeName, id: SessionId, mut how: impl FnMut() -> Over) {
        let node = self.node(name);
        // It goes first, so that nothing is placed under it again.
        if node.current == Some(id) {
            node.current = None;
            self.release_places_on(name);
        }
        let Some(session) = self.cluster.session(name, id) else { return };
        for path in session.assigned.clone() {
            if let Some(run) = self.cluster.run(&path).cloned() {
                self.run_over(&path, run, how());
            }
        }
    }
}

/// What a loss hit, in words: the first few paths and how many more.
pub(crate) fn what_ran(lost: &[Path]) -> String {
    if lost.is_empty() { "nothing ran there".into() } else { first_few(lost) }
}

fn dice_of(stir: u64) -> u64 {
    let root: Path = "/brake".parse().unwrap_or_else(|_| unreachable!("a legal path"));
    dice(&root, stir)
}
