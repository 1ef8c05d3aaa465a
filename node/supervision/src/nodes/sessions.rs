//! Grants sessions to nodes, and applies the observations that their runners report.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pando_protocol::ids::{Incarnation, NodeName, Path, SessionId};
use pando_protocol::rejection::Rejection;
use pando_protocol::session::{Observation, SessionRequest};
use pando_protocol::spec::Enforcement;

use crate::command::{Done, EventKind, Outcome};
use crate::nodes::desired::stops_for_handover;
use crate::nodes::loss::is_ending;
use crate::state::agenda::FollowUp;
use crate::state::cluster::{Cluster, Node, ProcessPhase, Run, Session, Stage, StopReason};
use crate::state::queries::{is_drained, is_temporary};
use crate::state::run_end::RunEnd;
use crate::state::text::human;
use crate::state::transition::Transition;
use crate::versions::{DRAIN_UNSTARTED_MEMBERS, KEEP_COPY_UNTIL_READY, STOP_FOR_HANDOVER, STORE_LEASES};

/// The most nodes that a cluster can know. Further nodes are refused a session.
pub const MAX_NODES: usize = 10_000;
/// The delay of placement after the first node returns to a cluster with no node up. It lets the waiting children
/// spread over the nodes that return at about the same time.
const RETURN_TOGETHER: Duration = Duration::from_secs(1);

impl Transition<'_> {
    /// Grants a new session to a node. First it ends the node's older sessions whose processes, according to the
    /// request, are proven to be gone.
    pub fn grant_session(&mut self, mut request: SessionRequest) -> Outcome {
        let name = request.node.clone();
        if let Some(granted) = granted(&self.cluster, &name, request.nonce) {
            return Ok(Done::Granted(granted));
        }
        if !self.cluster.nodes.contains_key(&name) && self.cluster.nodes.len() >= MAX_NODES {
            let what = format!(
                "{} nodes (`pando node remove` forgets those that are gone)",
                self.cluster.nodes.len() + 1
            );
            return Err(Rejection::TooMany {
                what,
                limit: MAX_NODES as u64,
            });
        }
        for over in std::mem::take(&mut request.proven_over) {
            // If the node has stopped this old session's children on purpose, record that before the session is ended.
            // Searching the list `request.stopped` is slow if it is long. So first check that the cluster still knows
            // the session, which rules out most of them.
            if self.cluster.session(&name, over).is_some() && request.stopped.contains(&over) {
                self.had_left(&name, over);
            }
            self.end_session(&name, over, "its processes are proven gone");
        }
        Ok(Done::Granted(self.begin_session(request)))
    }

    /// Grants a session, and records the version of its node before any child is placed.
    pub fn grant_known_session(
        &mut self,
        request: SessionRequest,
        rules: u32,
        enforces: Option<Arc<Enforcement>>,
    ) -> Outcome {
        let name = request.node.clone();
        let is_new = granted(&self.cluster, &name, request.nonce).is_none();
        let done = self.grant_session(request)?;
        if let Done::Granted(session) = done {
            if is_new && STORE_LEASES.is_in(rules) {
                self.store_lease(&name, session, self.cluster.head.grown_lease);
            }
            // Record the node's version and abilities. Ignore the error, which only means that the request was a retry
            // and its session is no longer the node's current one.
            _ = self.node_knows(&name, session, rules, enforces);
        }
        Ok(done)
    }

    /// Creates the new current session of a node. An older session stays until its runs are known to have ended. An
    /// older session without runs is dropped at once, because only the current session gets new runs. So unused
    /// sessions do not pile up if a node asks again and again.
    fn begin_session(&mut self, request: SessionRequest) -> SessionId {
        let SessionRequest {
            node: name,
            nonce,
            address,
            role,
            labels,
            slots,
            pid,
            proven_over: _,
            stopped: _,
        } = request;
        let id = SessionId(self.cluster.head.next_session);
        self.cluster.records().head.next_session += 1;
        self.release_reservations_on(&name);
        let session = Session {
            nonce,
            since: self.now(),
            ..Session::default()
        };
        let known = self.cluster.nodes.get(&name);
        let (losses, drained) = known.map_or((0, false), |known| (known.losses, known.drained));
        let mut sessions = known.map_or_else(BTreeMap::new, |known| known.sessions.clone());
        sessions.retain(|_, older| !older.assigned.is_empty());
        sessions.insert(id, session);
        let labels = labels.into_iter().collect();
        let node = Node {
            address,
            role,
            labels,
            slots,
            pid,
            current: Some(id),
            drained,
            sessions,
            losses,
            rules: 0,
            enforces: None,
            penalty: self.penalty_on_return(&name),
            is_late: false,
            booked_until: Duration::ZERO,
        };
        let others_may_come = others_may_come(&self.cluster, &name);
        self.insert_node(&name, node);
        let delayed = self.delayed_after_loss_of(&name);
        self.reserve_for_delayed(&name, delayed.iter());
        self.reserve_for_copies(&name, id);
        self.return_children(&name, id);
        self.welcome_pinned(&name);
        if others_may_come {
            self.hold_back_what_waits(RETURN_TOGETHER);
        }
        self.event(
            EventKind::NodeUp,
            None,
            Some(&name),
            format!("{name} is up (session {id})"),
        );
        id
    }

    /// Records the newest rules version that a node supports, and the resource limits that it can enforce. Children
    /// that need such a version or limit may now be placed on the node.
    pub fn node_knows(
        &mut self,
        name: &NodeName,
        session: SessionId,
        rules: u32,
        enforces: Option<Arc<Enforcement>>,
    ) -> Outcome {
        if self
            .cluster
            .nodes
            .get(name)
            .is_none_or(|node| node.current != Some(session))
        {
            return Err(Rejection::SessionOver(session));
        }
        if self.set_abilities(name, rules, enforces) {
            self.reserve_for_copies(name, session);
            self.return_children(name, session);
            self.welcome_pinned(name);
        }
        Ok(Done::Rules(rules))
    }

    /// Applies an observation of a runner. Observations must arrive in the order of their numbers, and a repeated one
    /// changes nothing.
    pub fn observe(&mut self, node: &NodeName, id: SessionId, number: u64, observation: Observation) -> Outcome {
        if is_ending(&self.cluster, id) {
            return Err(Rejection::SessionOver(id));
        }
        let Some(session) = self.session(node, id) else {
            return Err(Rejection::SessionOver(id));
        };
        let expected = session.observed + 1;
        if number < expected {
            return Ok(Done::Observed(session.observed));
        }
        if number > expected {
            return Err(Rejection::OutOfOrder { got: number, expected });
        }
        session.observed = number;
        match observation {
            Observation::Started {
                path,
                incarnation,
                pid,
                is_ready,
            } => {
                self.run_started(&path, incarnation, node, id, pid);
                if is_ready {
                    self.run_ready(&path, incarnation, node, id);
                }
            }
            Observation::Ready { path, incarnation } => self.run_ready(&path, incarnation, node, id),
            Observation::Exited {
                path,
                incarnation,
                exit,
                started,
            } => {
                // Ignore the exit if the node's lease has expired, unless the run may outlive the lease. The cleanup of
                // the expired session takes several log entries, and will record this run as lost.
                let counts = |run: &Run| run.survives_disconnect || !self.cluster.is_unreachable(run);
                if let Some(run) = run_of(&self.cluster, &path, incarnation, node, id).filter(counts) {
                    self.end_keeping_copy(&path, run, RunEnd::Exited { exit, started });
                    self.stop_next_run(&path, node, id);
                }
            }
            Observation::NeverStarted { path, incarnation } => {
                let run = run_of(&self.cluster, &path, incarnation, node, id).filter(|run| run.stopping.is_some());
                if let Some(run) = run {
                    self.run_over(&path, run, RunEnd::NeverStarted);
                    self.stop_next_run(&path, node, id);
                }
            }
            Observation::GivenBack { path, incarnation, why } => self.given_back(&path, incarnation, node, id, &why),
            Observation::Stopping { path, incarnation } => {
                let leaves = self.cluster.session(node, id).is_some_and(|session| session.leaving);
                let is_for_handover = self.cluster.follows(STOP_FOR_HANDOVER)
                    && self
                        .cluster
                        .process(&path)
                        .is_some_and(|process| stops_for_handover(&process.spec));
                match run_of(&self.cluster, &path, incarnation, node, id) {
                    Some(_) if leaves => self.stop_run(&path, StopReason::Shutdown),
                    Some(run) if run.stop_after().is_some() => self.stop_run(&path, StopReason::Disconnect),
                    Some(_) if is_for_handover => self.stop_run_as_planned(&path, StopReason::Handover),
                    Some(_) | None => {}
                }
            }
            Observation::Checked {
                path,
                incarnation,
                failure,
            } => {
                if let Some(run) = run_of(&self.cluster, &path, incarnation, node, id) {
                    self.checked(&path, &run, failure.as_deref());
                }
            }
            Observation::Rechecked {
                path,
                incarnation,
                failure,
            } => {
                if let Some(run) = run_of(&self.cluster, &path, incarnation, node, id) {
                    self.folder_checked(&path, &run, failure.as_deref());
                    self.rechecked(&path, &run, failure.as_deref());
                }
            }
            Observation::Restarted(restart) => self.restarted(node, id, *restart),
            Observation::Lease(lease) => self.store_lease(node, id, lease),
            Observation::Unproven(found) => self.note_unproven(node, id, &found),
            Observation::Leaving => self.leaving(node, id),
            Observation::Left => self.left(node, id),
            Observation::Kept { sessions, runs } => self.take_over(node, id, &sessions, &runs),
            Observation::WorkerReady {
                path,
                incarnation,
                readiness,
            } => {
                if let Some(run) = run_of(&self.cluster, &path, incarnation, node, id) {
                    self.mail().worker_ready(&path, &run, readiness);
                    self.stop_late_worker(&path);
                }
            }
            Observation::Settled(settlements) => self.settled(node, id, settlements),
        }
        Ok(Done::Observed(number))
    }

    fn run_started(&mut self, path: &Path, incarnation: Incarnation, node: &NodeName, session: SessionId, pid: u32) {
        let Some(run) = run_of(&self.cluster, path, incarnation, node, session) else {
            return;
        };
        if run.stage != Stage::Assigned {
            return;
        }
        let at = self.now();
        self.penalize_failed_starts(path, node);
        self.home_started(path, &run);
        let process = self.process(path);
        process.refused_by.clear();
        if process.refusals.remove(node).is_some() {
            self.cluster.update_refused(path);
        }
        if let ProcessPhase::Assigned(run) = &mut self.process(path).phase {
            run.stage = Stage::Started { pid, at };
        }
        if !self.cluster.follows(KEEP_COPY_UNTIL_READY) {
            self.forget_copy(path);
        }
        self.set_timeout(path);
        // A move off a drained node needs slots elsewhere for each temporary group member that has not started yet.
        // This child has now started, so it will never start again and needs no such slots. Try the move again, because
        // the group may fit now.
        if self.cluster.follows(DRAIN_UNSTARTED_MEMBERS)
            && is_drained(&self.cluster, node)
            && is_temporary(&self.cluster, path)
        {
            self.agenda.add(FollowUp::OfferFreeSlots);
        }
        if self.member(path).was_woken() {
            return;
        }
        let after = human(at.saturating_sub(run.since));
        let text = format!("{path} started on {node} as incarnation {incarnation}, {after} after it was assigned");
        self.event(EventKind::ChildStarted, Some(path), Some(node), text);
    }

    fn run_ready(&mut self, path: &Path, incarnation: Incarnation, node: &NodeName, session: SessionId) {
        if run_of(&self.cluster, path, incarnation, node, session).is_none() {
            return;
        }
        let ProcessPhase::Assigned(run) = &mut self.process(path).phase else {
            return;
        };
        let Stage::Started { pid, at } = run.stage else { return };
        run.stage = Stage::Ready { pid, at };
        self.forget_copy(path);
        self.begin_rest(path);
        self.mail().note_readiness(path);
        self.agenda.add(FollowUp::ReviewMember(path.clone()));
        if self.member(path).was_woken() {
            return;
        }
        let text = format!("{path} is ready on {node} (incarnation {incarnation})");
        self.event(EventKind::ChildReady, Some(path), Some(node), text);
    }
}

/// Whether no node is up, and the cluster knows another node that is not drained and may return soon.
fn others_may_come(cluster: &Cluster, name: &NodeName) -> bool {
    let mut nodes = cluster.nodes.iter();
    let is_down = nodes.clone().all(|(_, node)| node.current.is_none());
    is_down && nodes.any(|(other, node)| other != name && !node.drained)
}

/// The session that was granted for the request with this nonce, unless it is known to be over. A repeated request gets
/// that session again, even if a newer one exists.
fn granted(cluster: &Cluster, name: &NodeName, nonce: u64) -> Option<SessionId> {
    let node = cluster.nodes.get(name)?;
    node.sessions
        .iter()
        .find(|(_, session)| session.nonce == nonce)
        .map(|(id, _)| *id)
}

/// The child's current run, if it has this incarnation, node and session. A report about any other run is outdated.
pub(crate) fn run_of(
    cluster: &Cluster,
    path: &Path,
    incarnation: Incarnation,
    node: &NodeName,
    session: SessionId,
) -> Option<Run> {
    let run = cluster.run(path)?;
    let is_meant = run.incarnation == incarnation && run.node == *node && run.session == session;
    is_meant.then(|| run.clone())
}
