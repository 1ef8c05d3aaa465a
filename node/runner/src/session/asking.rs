//! Requests a session, and then either begins or declines the granted one.
//!
//! A lease counts from the time of the request. On slow disks, little or nothing of it is left when the grant arrives.
//! The runner then sends beats first, and begins the session with the lease of the first answered beat.

use std::collections::VecDeque;
use std::time::Duration;

use pando_node_guard::BootTime;
use pando_protocol::ids::SessionId;
use pando_protocol::session::{LeaderWord, Observation, RunnerWord, SessionRequest};

use super::{Facts, HeldSession, Runner, SessionState};
use crate::error::RunnerError;
use crate::lease::{Lease, SentBeat};
use crate::messages::{ChildOrder, Processes};
use crate::voters::VoterEvent;

/// The number of earlier nonces for which the runner still accepts a late grant. The runner uses each nonce for half a
/// lease.
const EARLIER_NONCES: usize = 256;

/// The state of a runner that asks for a session.
pub(super) struct PendingSession {
    nonce: u64,
    /// When this nonce was first sent. The lease counts from that time.
    first: Option<BootTime>,
    /// If the last session may still have processes, the runner does not ask before this time.
    not_before: BootTime,
    /// If the last session may still have processes, the runner also waits for the guard to answer a ping with a higher
    /// number than this. That answer proves that the processes got SIGKILL.
    after_ping: u64,
    /// The nonces that were replaced before anything was granted for them.
    earlier: VecDeque<u64>,
    late: Option<Box<LateGrant>>,
}

/// A session that was granted for an earlier nonce. It begins only after the leader has answered one of its beats.
struct LateGrant {
    nonce: u64,
    id: SessionId,
    /// A provisional lease that numbers the beats. No run starts until a beat is answered. If this lease ends first,
    /// the runner declines the grant.
    lease: Lease,
    /// The desired states that have arrived for this session before it began. The leader does not repeat them.
    orders: Vec<VoterEvent>,
}

impl PendingSession {
    /// Asks for a session without waiting.
    pub(super) fn at_once(nonce: u64, now: BootTime) -> Self {
        Self::after_session(nonce, now, 0)
    }

    /// Asks for the next session as soon as the processes of the last one are gone. Without that proof it asks from
    /// `not_before` on, provided that the guard has answered a ping with a higher number than `after_ping`.
    pub(super) fn after_session(nonce: u64, not_before: BootTime, after_ping: u64) -> Self {
        Self { nonce, first: None, not_before, after_ping, earlier: VecDeque::new(), late: None }
    }
}

impl<P: Processes> Runner<P> {
    /// Sends the request for a session, unless the node shuts down or processes of the last session may still run.
    pub(super) fn ask(&mut self, now: BootTime) {
        if self.beat_for_late_grant(now) {
            return;
        }
        let left = self.left();
        let SessionState::Asking(asking) = &mut self.state else { return };
        let is_killed = now >= asking.not_before && self.guard.has_answered_after(asking.after_ping);
        if self.leaves_since.is_some() || !(self.lingering.is_empty() || is_killed) {
            return;
        }
        // A lease counts from the first sending of its nonce, because the leader may have received that copy. A grant
        // for a nonce that is half a lease old would be nearly over, so the runner takes a new nonce.
        if asking.first.is_some_and(|first| now.since(first) > self.times.lease / 2) {
            asking.earlier.truncate(EARLIER_NONCES - 1);
            asking.earlier.push_front(asking.nonce);
            asking.nonce = (self.random)();
            asking.first = None;
        }
        asking.first.get_or_insert(now);
        let proven_over = self.record.sessions().into_iter().filter(|session| !left.contains(session)).collect();
        let stopped = self.record.stopped();
        let Facts { node, address, role, labels, slots, pid } = self.facts.clone();
        let request =
            SessionRequest { node, nonce: asking.nonce, address, role, labels, slots, pid, proven_over, stopped };
        self.voters.broadcast(&RunnerWord::Ask(request));
    }

    /// Sends a beat for a late grant, or declines the grant if no answer has come for a whole lease. Returns whether it
    /// has sent a beat.
    fn beat_for_late_grant(&mut self, now: BootTime) -> bool {
        let SessionState::Asking(asking) = &mut self.state else { return false };
        if let Some(late) = asking.late.take_if(|late| late.lease.is_over(now) || self.leaves_since.is_some()) {
            self.decline(late.nonce, late.id);
            return false;
        }
        let Some(late) = &mut asking.late else { return false };
        let SentBeat { number, answered, answered_age } = late.lease.beat(now);
        self.voters.broadcast(&RunnerWord::Beat { session: late.id, number, answered, answered_age });
        true
    }

    /// Handles a message about a late grant, and returns any other message.
    pub(super) fn handle_late_grant_event(&mut self, event: VoterEvent) -> Result<Option<VoterEvent>, RunnerError> {
        let now = self.processes.now();
        let SessionState::Asking(PendingSession { late: slot, .. }) = &mut self.state else { return Ok(Some(event)) };
        let Some(late) = slot else { return Ok(Some(event)) };
        match event {
            VoterEvent::Message(_, LeaderWord::Granted { session, .. }) if session == late.id => {}
            VoterEvent::Message(_, LeaderWord::Over { session }) if session == late.id => *slot = None,
            VoterEvent::Message(_, LeaderWord::Desired(_)) | VoterEvent::Changed(..) => late.orders.push(event),
            VoterEvent::Message(_, LeaderWord::Answer { session, number }) if session == late.id => {
                let has_time = late.lease.answered(number).is_some() && now < late.lease.kill_at();
                if let Some(late) = slot.take_if(|_| has_time && self.leaves_since.is_none()) {
                    self.begin(late.id, late.lease);
                    late.orders.into_iter().try_for_each(|order| self.handle_voter_event(order))?;
                }
            }
            other => return Ok(Some(other)),
        }
        Ok(None)
    }

    /// Begins a session that was granted in time, or starts to send beats for one that was granted late. A node that
    /// shuts down declines both.
    pub(super) fn granted(&mut self, nonce: u64, id: SessionId) {
        let now = self.processes.now();
        if let SessionState::Asking(asking) = &mut self.state
            && let Some(position) = asking.earlier.iter().position(|earlier| *earlier == nonce)
            && asking.late.is_none()
            && self.newest_begun < Some(id)
        {
            asking.earlier.remove(position);
            // An answer renews a lease only if its beat was sent after the lease began. So the lease begins just before
            // the first beat.
            let lease = Lease::granted(self.times.lease, now.minus(Duration::from_millis(1)));
            asking.late = Some(Box::new(LateGrant { nonce, id, lease, orders: Vec::new() }));
            self.beat_for_late_grant(now);
            return;
        }
        let asked = match &self.state {
            SessionState::Asking(asking) => {
                asking.first.filter(|_| asking.nonce == nonce && self.leaves_since.is_none())
            }
            SessionState::Held(_) => None,
        };
        let lease = asked.map(|asked| Lease::granted(self.times.lease, asked)).filter(|lease| !lease.is_over(now));
        match lease {
            Some(lease) => self.begin(id, lease),
            None => self.decline(nonce, id),
        }
    }

    fn begin(&mut self, id: SessionId, lease: Lease) {
        // If a held session were replaced without being ended, its runs would never be stopped.
        assert!(matches!(self.state, SessionState::Asking(_)), "{id} begins while another session is held");
        debug_assert!(self.leaves_since.is_none(), "{id} begins during a shutdown");
        // The next node process needs this record to prove that the session is over. Starts and adoptions wait until it
        // is saved, but beats do not.
        self.record.begin(id, &self.left());
        self.newest_begun = Some(id);
        self.guard.sent_kill_time(self.processes.now());
        self.processes.order(ChildOrder::Renew(id, lease.kill_at()));
        tracing::info!(session = %id, "a session is granted");
        self.refusal = None;
        let (runs, adoption) = std::mem::take(&mut self.survivors).hand_over();
        self.state = SessionState::Held(Box::new(HeldSession::begun(id, self.times, lease, runs, adoption)));
        debug_assert!(
            self.own_sessions().iter().all(|session| self.record.sessions().contains(session)),
            "the record must name every session that may still have processes"
        );
        self.report_adoption();
        self.beat();
    }

    /// Handles the completed write of the session record. Adoptions and starts may follow now.
    pub(super) fn recorded(&mut self, saved: std::io::Result<()>) -> Result<(), RunnerError> {
        saved.map_err(|source| RunnerError::Record { path: self.record.path(), source })?;
        self.report_adoption();
        Ok(())
    }

    /// Records on disk that the shutdown has stopped all children.
    pub(super) async fn record_stop(&mut self) {
        let Some(session) = self.left_under else { return };
        self.record.stop(session);
        if let Err(error) = self.record.save().await {
            tracing::warn!(%error, "cannot record that all children were stopped: the cluster may count this node as lost");
        }
    }

    /// Declines a session that was granted too late, or during a shutdown. The runner reports that it will never run
    /// anything under it. Otherwise the children assigned to it would wait for a whole lease, and then count as lost.
    /// The report is sent once. If it is lost, the session ends with its lease.
    fn decline(&mut self, nonce: u64, id: SessionId) {
        if self.newest_begun >= Some(id) {
            return; // The grant repeats a session that was already begun.
        }
        if let SessionState::Asking(asking) = &mut self.state {
            // The session must never begin, even if it is granted once more.
            asking.earlier.retain(|earlier| *earlier != nonce);
            if asking.nonce == nonce {
                asking.nonce = (self.random)();
                asking.first = None;
            }
        }
        tracing::info!(session = %id, "a session was granted too late or during shutdown: the node does not use it");
        self.voters.broadcast(&RunnerWord::Observe { session: id, number: 1, observation: Observation::Left });
    }
}
