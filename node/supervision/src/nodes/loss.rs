//! Ends a session when its node is lost, its lease runs out, or its runner reports that it has left.
//!
//! One command ends only a limited number of runs. A session with more is marked as `silent`, and stays until later
//! commands have ended them all.

use std::collections::BTreeMap;
use std::time::Duration;

use pando_protocol::ids::{NodeName, Path, SessionId};
use pando_protocol::spec::Restart;

use crate::command::{Done, EndProof, EventKind};
use crate::nodes::cut_off::cut_off_copy;
use crate::nodes::unproven::is_folder_reclaimed;
use crate::placement::start_rate_limit::{StartPace, further_start_delays, start_delays};
use crate::state::agenda::FollowUp;
use crate::state::cluster::{Cluster, ProcessPhase, Run, Stage, StopReason};
use crate::state::deferred::{LEASE_EXPIRED, SessionTeardown, TeardownKind};
use crate::state::dependency_waits::DependencyStage;
use crate::state::queries::is_temporary;
use crate::state::run_end::{MAX_WHY, RunEnd};
use crate::state::steps::children_per_step;
use crate::state::text::{clipped, first_few};
use crate::state::transition::Transition;

impl Transition<'_> {
    /// Ends a session, because the leader knows that its lease has expired or that its guard has killed its children.
    pub fn session_over(&mut self, node: &NodeName, id: SessionId, proof: EndProof) -> Done {
        match proof {
            EndProof::Obituary(how) => {
                self.end_session_as(node, id, TeardownKind::Obituary(clipped(&how, MAX_WHY).to_owned()));
            }
            EndProof::Lease => self.lease_expired(node, id, Duration::ZERO),
            EndProof::Silence(time) => self.lease_expired(node, id, time),
        }
        Done::Ended
    }

    /// Ends a session under which no process runs any more. Its children start elsewhere.
    pub(super) fn end_session(&mut self, name: &NodeName, id: SessionId, how: &str) {
        self.end_session_as(name, id, TeardownKind::Lost(how.to_owned()));
    }

    fn end_session_as(&mut self, name: &NodeName, id: SessionId, kind: TeardownKind) {
        let Some(ended) = self.cluster.session(name, id) else {
            return;
        };
        if is_ending(&self.cluster, id) {
            return;
        }
        // A session is marked `silent` if its lease has expired earlier. The loss of the node was counted then, so it
        // must not be counted again below.
        let was_silent = ended.silent;
        if !(ended.leaving || was_silent) || !ended.assigned.is_empty() {
            let how = kind.reason_for_loss().unwrap_or_default();
            let text = format!("{name} lost: {how} · {}", what_ran(&ended.assigned));
            self.node(name).losses += u64::from(!was_silent);
            if !was_silent {
                self.penalize_loss(name, id, &how);
            }
            self.event(EventKind::NodeLost, None, Some(name), text);
        }
        // Stop assigning runs to this session. If it was the node's current one, try placement again, because a group
        // that waited for slots on this node may now choose another node.
        if self.close_session(name, id) {
            self.agenda.add(FollowUp::OfferFreeSlots);
        }
        self.begin_teardown(name, id, kind);
        if !is_ending(&self.cluster, id) {
            self.node(name).sessions.remove(&id);
        }
    }

    /// Handles the end of a lease. The runs of the session are lost, except those with `on_disconnect = "keep"` or
    /// `stop_after`, which become unreachable.
    fn lease_expired(&mut self, name: &NodeName, id: SessionId, silent_for: Duration) {
        let Some(session) = self.cluster.session(name, id).filter(|session| !session.silent) else {
            return;
        };
        // If the cluster has applied no report from this session, end the session with all its runs. None of them can
        // outlive the lease, because a node starts runs that survive a disconnect only after its first report is
        // applied.
        if session.observed == 0 {
            return self.end_session_as(name, id, TeardownKind::LostWithLease);
        }
        let runs = if session.assigned.len() > children_per_step(&self.cluster) {
            what_ran(&session.assigned)
        } else {
            let (kept, lost): (Vec<_>, Vec<_>) = session
                .assigned
                .iter()
                .partition(|path| outlives_lease(&self.cluster, path));
            if kept.is_empty() {
                return self.end_session_as(name, id, TeardownKind::LostWithLease);
            }
            format!("{} · kept there: {}", what_ran(lost), what_ran(kept))
        };
        self.node(name).losses += 1;
        self.penalize_loss(name, id, LEASE_EXPIRED);
        if let Some(session) = self.session(name, id) {
            session.silent_for = silent_for;
        }
        self.event(
            EventKind::NodeLost,
            None,
            Some(name),
            format!("{name} lost: {LEASE_EXPIRED} · {runs}"),
        );
        self.begin_teardown(name, id, TeardownKind::LeaseExpired);
    }

    /// Handles a runner's report that nothing runs under its session, and that nothing ever will.
    pub(super) fn left(&mut self, name: &NodeName, id: SessionId) {
        let Some(session) = self.session(name, id) else { return };
        session.leaving = true;
        // A node that has used its session reports its shutdown before it reports that it has left. So if this is the
        // session's first report, the node never used the session.
        let text = if session.observed == 1 {
            self.begin_teardown(name, id, TeardownKind::NeverBegan);
            format!("{name} did not begin session {id}, which was granted too late")
        } else {
            format!("{name} left")
        };
        self.end_session(name, id, "it left with children that had not ended");
        self.event(EventKind::NodeLeft, None, Some(name), text);
    }

    /// Ends the session of a node that shut down while it could reach no majority, for example with the whole cluster.
    pub(super) fn had_left(&mut self, name: &NodeName, id: SessionId) {
        let Some(session) = self.session(name, id) else { return };
        session.leaving = true;
        self.begin_teardown(name, id, TeardownKind::Stopped);
        self.event(
            EventKind::NodeLeft,
            None,
            Some(name),
            format!("{name} had left: it is back"),
        );
    }

    fn begin_teardown(&mut self, name: &NodeName, id: SessionId, kind: TeardownKind) {
        self.close_session(name, id);
        self.cluster.records().index.siblings.shutdowns.clear();
        self.continue_teardown(SessionTeardown {
            node: name.clone(),
            session: id,
            kind,
            after: None,
        });
    }

    /// Ends or stops the next batch of runs of a session that is over or shutting down.
    pub fn continue_teardown(&mut self, teardown: SessionTeardown) {
        let SessionTeardown {
            node: name,
            session: id,
            kind,
            after,
        } = &teardown;
        if *kind == TeardownKind::ShuttingDown {
            return self.continue_shutdown(&teardown);
        }
        let reason = kind.reason_for_loss();
        let how = reason.as_deref();
        let runs = self.next_runs(&teardown);
        // Note which children may have caused the loss of the node. Do that only for the first batch of runs, because
        // later batches no longer see all runs of the session.
        let mut evidence = BTreeMap::new();
        let previous_loss = self.cluster.head.loss_watch.last_loss;
        if how.is_some() && after.is_none() {
            let is_witnessed = kind.is_by_lease() || matches!(kind, TeardownKind::Obituary(_));
            evidence = self.weigh_loss(name, *id, &runs, is_witnessed);
        }
        let has_expired = *kind == TeardownKind::LeaseExpired;
        if (has_expired || is_ending(&self.cluster, *id))
            && let Some(session) = self.session(name, *id)
        {
            session.silent = true; // A silent session is removed with its last run.
        }
        let (kept, ended): (Vec<_>, Vec<_>) = runs
            .iter()
            .partition(|path| has_expired && outlives_lease(&self.cluster, path));
        for path in kept {
            self.becomes_unreachable(path, name);
        }
        let delayed = if *kind == TeardownKind::NeverBegan {
            0
        } else {
            ended.len()
        };
        let delays = if after.is_none() {
            start_delays
        } else {
            further_start_delays
        };
        let pace = if how.is_some() {
            StartPace::after_loss_of(&self.cluster, name)
        } else {
            StartPace::USUAL
        };
        let mut delays = delays(self.cluster.records().head, pace, delayed).into_iter();
        if let Some(how) = how
            && after.is_none()
        {
            self.mail().mail_lost(name, *id, how, previous_loss);
        } else if *kind == TeardownKind::Stopped {
            ended.iter().for_each(|path| self.mark_stopped(path));
        }
        for path in &ended {
            let over = match (how, delays.next()) {
                (Some(how), Some(start_delay)) => {
                    let pause = evidence
                        .remove(*path)
                        .map(|evidence| self.act_on_evidence(path, name, evidence));
                    RunEnd::Lost {
                        how: how.to_owned(),
                        start_delay: start_delay.max(pause.unwrap_or_default()),
                    }
                }
                (None, Some(start_delay)) => RunEnd::Stopped { start_delay },
                (_, None) => RunEnd::NeverStarted,
            };
            if let Some(run) = self.cluster.run(path).cloned() {
                let copy = cut_off_copy(&run, kind.is_by_lease());
                self.run_over(path, run, over);
                self.remember_copy(path, copy);
            }
        }
        if after.is_some() {
            // The runs of a large session are ended in batches, and this is not the first batch. So the node may be
            // back by now, with a new session. If so, reserve slots there for these children while they wait for their
            // restart, or other children would take all its slots.
            self.reserve_for_delayed(name, ended.into_iter());
        }
    }

    fn mark_stopped(&mut self, path: &Path) {
        self.stop_run(path, StopReason::Shutdown);
        // A temporary child must never run twice. Nobody knows whether this run had started, so it counts as started.
        let at = self.now();
        let is_temporary = self.member(path).restart == Restart::Temporary;
        if let ProcessPhase::Assigned(run) = &mut self.process(path).phase
            && is_temporary
            && run.dependency_stage != DependencyStage::Waiting
            && run.stage == Stage::Assigned
        {
            run.stage = Stage::Started { pid: 0, at };
        }
    }
}

/// Whether a session is over, and still exists only because its runs are being ended in batches.
pub(super) fn is_ending(cluster: &Cluster, id: SessionId) -> bool {
    let goes_on = |kind: &TeardownKind| matches!(kind, TeardownKind::ShuttingDown | TeardownKind::LeaseExpired);
    cluster
        .teardowns
        .iter()
        .any(|teardown| teardown.session == id && !goes_on(&teardown.kind))
}

/// Whether a run still counts as running after its node's lease has ended, and so is not replaced yet. That depends on
/// its `on_disconnect` setting.
///
/// A run with `on_disconnect = "continue"` is normally replaced at once. The exception is a temporary child that is not
/// being stopped. It would get no replacement, so it keeps counting as running.
fn outlives_lease(cluster: &Cluster, path: &Path) -> bool {
    if is_folder_reclaimed(cluster, path) {
        return false;
    }
    let is_given_up = |run: &Run| run.continues() && (run.stopping.is_some() || !is_temporary(cluster, path));
    cluster.run(path).is_some_and(|run| {
        run.survives_disconnect && run.dependency_stage != DependencyStage::Waiting && !is_given_up(run)
    })
}

/// The paths of the first few runs of a lost node and the number of the others, as text for an event.
fn what_ran<'a>(lost: impl IntoIterator<Item = &'a Path>) -> String {
    Some(first_few(lost))
        .filter(|names| !names.is_empty())
        .unwrap_or_else(|| "nothing ran there".into())
}
