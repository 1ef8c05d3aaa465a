//! Ends a session.
//! The guard kills its processes, except for the runs whose `on_disconnect` lets them continue. The next session takes
//! those runs over.

use std::collections::BTreeSet;
use std::time::Duration;

use pando_protocol::ids::SessionId;
use pando_protocol::session::{NodeRole, Observation, RunnerMessage};

use super::asking::PendingSession;
use super::surviving::{Adoption, SurvivingRuns};
use super::{HeldSession, Runner, SessionState};
use crate::lease::loss::Circumstances;
use crate::messages::{ChildOrder, Processes};

/// After a session has ended, the node waits this long for its processes to be gone. It then requests a new session
/// anyway, provided that the guard still answers pings. A guard that answers has already sent SIGKILL to those
/// processes, so they are only stuck in the kernel.
pub(super) const LINGER_LIMIT: Duration = Duration::from_secs(2);

impl<P: Processes> Runner<P> {
    /// Ends the session if its lease has run out.
    pub(super) fn end_lease(&mut self) {
        let SessionState::Held(session) = &self.state else {
            return;
        };
        let now = self.processes.now();
        if session.lease.is_over(now) {
            tracing::warn!(session = %session.id, "the lease has ended: killing the children of this session");
            self.session_over();
        }
    }

    /// Ends the session for good. The runner starts nothing and sends nothing under it afterwards.
    pub(super) fn session_over(&mut self) {
        let now = self.processes.now();
        let not_before = now.plus(LINGER_LIMIT);
        let after_ping = self.guard.last_ping();
        let asking = PendingSession::after_session((self.random)(), not_before, after_ping);
        if let SessionState::Held(session) = std::mem::replace(&mut self.state, SessionState::Asking(asking)) {
            self.processes.order(ChildOrder::EndSession(session.id));
            if self.leaves_since.is_none() {
                self.note_loss(&session);
            }
            self.guard.session_ended();
            self.lingering.insert(session.id);
            // If reading from the workers was paused because too many results were unconfirmed, resume it. The session
            // is over, so further results are dropped and cannot pile up.
            if session.mail.is_holding_workers() {
                self.processes.order(ChildOrder::HoldWorkers(false));
            }
            let HeldSession {
                id,
                lease,
                mut runs,
                outbox,
                adoption,
                ..
            } = *session;
            runs.note_last_renewal(lease.renewal());
            let unconfirmed: Vec<Observation> = outbox
                .unconfirmed()
                .map(|(_, observation)| observation.clone())
                .collect();
            self.survivors = SurvivingRuns::of(id, runs, adoption, unconfirmed.into_iter());
        }
    }

    fn note_loss(&mut self, session: &HeldSession) {
        let now = self.processes.now();
        let (unreachable, voters) = self.voters.unreachable();
        let pause = session.lease.longest_pause(now);
        let ran_out = now >= session.lease.kill_at();
        let disk = self.record.disk();
        let disk = (self.facts.role == NodeRole::Voter).then(|| (disk.folder().into(), disk.delay()));
        let is_guard_late = self.guard.is_late(now);
        let (reason, why) = Circumstances {
            lease: session.lease.length(),
            pause,
            ran_out,
            is_guard_late,
            unreachable,
            voters,
            disk,
        }
        .diagnose();
        tracing::error!(session = %session.id, reason = reason.as_str(), why, "this node lost its lease");
        *self.losses.entry(reason).or_default() += 1;
    }

    /// Tells the cluster which runs this session takes over from older sessions. It does nothing until the session is
    /// recorded on disk and all other processes of the older sessions are gone.
    pub(super) fn report_adoption(&mut self) {
        let now = self.processes.now();
        let SessionState::Held(session) = &mut self.state else {
            return;
        };
        if !self.record.is_saved() {
            return;
        }
        let Some(adoption) = session.adoption.as_mut() else {
            return;
        };
        debug_assert!(
            session.outbox.held_until().is_none(),
            "observations must be sent in the order of their numbers, so none may be delayed during an adoption"
        );
        for (at, observation) in adoption.take_reports(&self.lingering).into_iter().enumerate() {
            let (number, observation) = session.outbox.push(observation, now);
            if at == 0 {
                adoption.set_report_number(number);
            }
            self.voters.broadcast(&RunnerMessage::Observe {
                session: session.id,
                number,
                observation,
            });
        }
    }

    /// Tells the cluster once in each session about the sessions of earlier node processes that are not known to be over.
    pub(super) fn report_unproven(&mut self) {
        let SessionState::Held(session) = &mut self.state else {
            return;
        };
        let may_report = self.record.is_saved() && session.leaving.is_none();
        if session.has_reported_unproven || !may_report {
            return;
        }
        session.has_reported_unproven = true;
        let unproven = self.record.unproven();
        if !unproven.is_empty() {
            self.observe(Observation::Unproven(unproven));
        }
    }

    /// The current session, and the older ones under which the cluster may still list a run that this node process
    /// started.
    pub(super) fn own_sessions(&self) -> Vec<SessionId> {
        let mut sessions = self.left();
        if let SessionState::Held(session) = &self.state {
            sessions.insert(session.id);
            sessions.extend(session.adoption.iter().flat_map(Adoption::sessions));
        }
        sessions.into_iter().collect()
    }

    /// The sessions that are over, but may still have processes.
    pub(super) fn left(&self) -> BTreeSet<SessionId> {
        self.lingering.union(self.survivors.sessions()).copied().collect()
    }
}
