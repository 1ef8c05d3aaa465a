//! What a session that is over leaves behind: processes that are being killed, and runs that are kept and told of under the
//! next session.

use std::collections::BTreeSet;
use std::time::Duration;

use pando_protocol::ids::SessionId;
use pando_protocol::session::{NodeRole, Observation, RunnerWord};

use super::asking::PendingSession;
use super::surviving::{Adoption, SurvivingRuns};
use super::{HeldSession, Runner, SessionState};
use crate::runner::lease::loss::Circumstances;
use crate::runner::messages::{ChildOrder, Processes};

/// After a session is over, its processes have this long to be gone before a new one is asked for without that proof: only the
/// kernel can hold them up then, since the guard has answered.
pub(super) const LINGER_LIMIT: Duration = Duration::from_secs(2);

impl<P: Processes> Runner<P> {
    /// Ends a session whose lease has ended.
    pub(super) fn end_lease(&mut self) {
        let SessionState::Held(session) = &self.state else { return };
        if session.lease.is_over(self.processes.now()) {
            tracing::warn!(session = %session.id, "the lease has ended: killing the children of this session");
            self.session_over();
        }
    }

    /// The session is over for good: nothing is done or said under it any more.
    pub(super) fn session_over(&mut self) {
        let now = self.processes.now();
        let (not_before, after_call) = (now.plus(LINGER_LIMIT), self.guard.called());
        let asking = PendingSession::after_session((self.dice)(), not_before, after_call);
        // What is over needs no kill time; that it ends is heard in the answer to a call.
        self.guard.settled_kill_time();
        if let SessionState::Held(session) = std::mem::replace(&mut self.state, SessionState::Asking(asking)) {
            self.processes.order(ChildOrder::EndSession(session.id));
            if self.leaves_since.is_none() {
                self.note_loss(&session);
            }
            self.lingering.insert(session.id);
            // What they say from here on counts for nobody, and nothing of it is kept.
            if session.mail.is_holding_workers() {
                self.processes.order(ChildOrder::HoldWorkers(false));
            }
            let HeldSession { id, runs, outbox, adoption, .. } = *session;
            let unconfirmed: Vec<Observation> = outbox.unconfirmed().map(|(_, said)| said.clone()).collect();
            self.kept = SurvivingRuns::of(id, runs, adoption, unconfirmed.into_iter());
        }
    }

    fn note_loss(&mut self, session: &HeldSession) {
        let now = self.processes.now();
        let (unreachable, voters) = self.voters.unreachable();
        let (pause, ran_out) = (session.lease.longest_pause(now), now >= session.lease.kill_at());
        let disk = self.record.disk();
        let disk = (self.facts.role == NodeRole::Voter).then(|| (disk.folder().into(), disk.delay()));
        let (reason, why) = Circumstances { lease: self.pace.lease, pause, ran_out, unreachable, voters, disk }.judge();
        tracing::error!(session = %session.id, reason = reason.as_str(), why, "this node lost its lease");
        *self.losses.entry(reason).or_default() += 1;
    }

    /// Says which runs of older sessions go on under this one, once nothing else of those is left.
    pub(super) fn say_kept(&mut self) {
        let now = self.processes.now();
        let SessionState::Held(session) = &mut self.state else { return };
        let Some(adoption) = session.adoption.as_mut().filter(|_| self.record.is_saved()) else { return };
        for (at, observation) in adoption.take_words(&self.lingering).into_iter().enumerate() {
            let (number, observation) = session.outbox.push(observation, now);
            if at == 0 {
                adoption.said(number);
            }
            self.voters.say(&RunnerWord::Observe { session: session.id, number, observation });
        }
    }

    /// The sessions under which anything may count that this process started and that may still have run just now.
    pub(super) fn own_sessions(&self) -> Vec<SessionId> {
        let mut sessions = self.left();
        if let SessionState::Held(session) = &self.state {
            sessions.insert(session.id);
            sessions.extend(session.adoption.iter().flat_map(Adoption::sessions));
        }
        sessions.into_iter().collect()
    }

    /// The sessions that are over and under which something may count that is not known to be gone.
    pub(super) fn left(&self) -> BTreeSet<SessionId> {
        self.lingering.union(self.kept.sessions()).copied().collect()
    }
}
