//! Requests a session from the leader, and then either begins or declines the session that the leader grants.
//!
//! A lease counts from the time of the request. If the voters have slow disks, little or nothing of it is left when the
//! grant arrives. The node then first sends renewal requests (beats), and begins the session once one is answered.

use std::collections::VecDeque;
use std::time::Duration;

use pando_node_guard::BootTime;
use pando_protocol::ids::{NodeName, SessionId};
use pando_protocol::pauses::Pauses;
use pando_protocol::session::{LeaderMessage, Observation, RunnerMessage, SessionRequest};

use super::{Facts, HeldSession, Runner, SessionState};
use crate::error::RunnerError;
use crate::lease::{Lease, SentBeat};
use crate::messages::{ChildOrder, Processes};
use crate::voters::VoterEvent;

/// A request for a session is identified by a nonce, which the node replaces after half a lease without an answer. This
/// many replaced nonces are remembered, so that a late answer to one of them is still accepted.
const EARLIER_NONCES: usize = 256;

/// The state of a runner that asks for a session.
pub(super) struct PendingSession {
    nonce: u64,
    /// When the request with the current nonce was first sent. If it is granted, the lease counts from this time.
    first: Option<BootTime>,
    /// The earliest time to request a new session while processes of the last one may still exist.
    not_before: BootTime,
    /// The number of the last ping to the guard before the node ordered it to kill the previous session's processes.
    /// The guard handles messages in order, so an answer to a later ping shows that it has sent them SIGKILL.
    after_ping: u64,
    /// The nonces of earlier session requests, which got no answer in time but may still get one.
    earlier: VecDeque<u64>,
    late: Option<Box<LateGrant>>,
    /// The pause after the last request, without its jitter. It doubles with each request.
    pause: Duration,
    /// The earliest time of the next request.
    next: Option<BootTime>,
    /// The voter that has announced itself as the leader.
    leader: Option<NodeName>,
}

/// A session that the leader granted so late that little or nothing of its lease is left. The node uses it only after
/// the leader has renewed that lease.
struct LateGrant {
    nonce: u64,
    id: SessionId,
    /// A provisional lease, which only tracks the renewal requests and lets no run start. If it ends before the leader
    /// answers one of them, the node declines the session.
    lease: Lease,
    /// The leader's messages about what should run here, which arrived before the session began. They are handled when
    /// it begins, because the leader does not repeat them.
    orders: Vec<VoterEvent>,
}

impl PendingSession {
    /// Asks for a session without waiting.
    pub(super) fn at_once(nonce: u64, now: BootTime) -> Self {
        Self::after_session(nonce, now, 0)
    }

    /// Creates the state of a node whose session has ended. The node requests a new session once the old processes are
    /// gone. If they linger, it requests one anyway from `not_before` on, provided that the guard has sent them
    /// SIGKILL. The guard shows that by answering a ping with a higher number than `after_ping`.
    pub(super) fn after_session(nonce: u64, not_before: BootTime, after_ping: u64) -> Self {
        Self {
            nonce,
            first: None,
            not_before,
            after_ping,
            earlier: VecDeque::new(),
            late: None,
            pause: Duration::ZERO,
            next: None,
            leader: None,
        }
    }

    /// Ends the pause between two requests, because a new connection or a new leader may bring an answer.
    pub(super) fn ask_afresh(&mut self, leader: Option<NodeName>) {
        self.pause = Duration::ZERO;
        self.next = None;
        self.leader = leader;
    }

    /// Gives the request a new nonce if it has been unanswered for half a lease. The node repeats the request with the
    /// same nonce, and cannot tell which copy a grant answers. So it must count the lease from the first copy, and with
    /// an old nonce the lease would be nearly over on arrival.
    fn replace_old_nonce(&mut self, now: BootTime, lease: Duration, random: fn() -> u64) {
        if self.first.take_if(|first| now.since(*first) > lease / 2).is_some() {
            self.earlier.truncate(EARLIER_NONCES - 1);
            self.earlier.push_front(self.nonce);
            self.nonce = random();
        }
    }
}

impl<P: Processes> Runner<P> {
    /// Sends the request for a session, unless the node shuts down or processes of the last session may still run.
    pub(super) fn ask(&mut self, now: BootTime) {
        if self.beat_for_late_grant(now) {
            return;
        }
        let left = self.left();
        let times = self.times_in_use();
        let SessionState::Asking(asking) = &mut self.state else {
            return;
        };
        let is_killed = now >= asking.not_before && self.guard.has_answered_after(asking.after_ping);
        if self.leaves_since.is_some() || !(self.lingering.is_empty() || is_killed) {
            return;
        }
        if asking.next.is_some_and(|next| now < next) {
            return;
        }
        // The known leader has had its chance once the pauses have reached their full length.
        asking.leader.take_if(|_| asking.pause >= times.leader_timeout());
        asking.pause = Pauses::doubling(times.beat, times.leader_timeout()).after(asking.pause);
        let jitter = asking.pause / 2 * ((self.random)() % 100) as u32 / 100;
        asking.next = Some(now.plus(asking.pause / 2 + jitter));
        asking.replace_old_nonce(now, times.lease, self.random);
        asking.first.get_or_insert(now);
        let proven_over = self
            .record
            .sessions()
            .into_iter()
            .filter(|session| !left.contains(session))
            .collect();
        let stopped = self.record.stopped();
        let Facts {
            node,
            address,
            role,
            labels,
            slots,
            pid,
        } = self.facts.clone();
        let request = SessionRequest {
            node,
            nonce: asking.nonce,
            address,
            role,
            labels,
            slots,
            pid,
            proven_over,
            stopped,
        };
        match &asking.leader {
            Some(leader) => self.voters.send_to(leader, &RunnerMessage::Ask(request)),
            None => self.voters.broadcast(&RunnerMessage::Ask(request)),
        }
    }

    /// If a session was granted too late to use at once, this asks the leader to renew its lease, and returns true.
    /// After a whole lease without an answer, or during a shutdown, it declines that session instead.
    fn beat_for_late_grant(&mut self, now: BootTime) -> bool {
        let SessionState::Asking(asking) = &mut self.state else {
            return false;
        };
        if let Some(late) = asking
            .late
            .take_if(|late| late.lease.is_over(now) || self.leaves_since.is_some())
        {
            self.decline(late.nonce, late.id);
            return false;
        }
        let Some(late) = &mut asking.late else { return false };
        if late.lease.is_beat_due(now) {
            let SentBeat {
                number,
                answered,
                answered_age,
            } = late.lease.beat(now);
            self.voters.broadcast(&RunnerMessage::Beat {
                session: late.id,
                number,
                answered,
                answered_age,
            });
        }
        true
    }

    /// Handles `event` if it concerns a session that was granted late and still waits for its first lease renewal. Any
    /// other event is returned unhandled.
    pub(super) fn handle_late_grant_event(&mut self, event: VoterEvent) -> Result<Option<VoterEvent>, RunnerError> {
        let now = self.processes.now();
        let SessionState::Asking(PendingSession { late: slot, .. }) = &mut self.state else {
            return Ok(Some(event));
        };
        let Some(late) = slot else { return Ok(Some(event)) };
        match event {
            VoterEvent::Message(
                _,
                LeaderMessage::Granted { session, .. } | LeaderMessage::GrantedFor { session, .. },
            ) if session == late.id => {}
            VoterEvent::Message(_, LeaderMessage::Over { session }) if session == late.id => *slot = None,
            VoterEvent::Message(_, LeaderMessage::Desired(_)) | VoterEvent::Changed(..) => late.orders.push(event),
            VoterEvent::Message(_, LeaderMessage::Answer { session, number }) if session == late.id => {
                let has_time = late.lease.answered(number).is_some() && now < late.lease.kill_at();
                if let Some(late) = slot.take_if(|_| has_time && self.leaves_since.is_none()) {
                    self.begin(late.id, late.lease);
                    late.orders
                        .into_iter()
                        .try_for_each(|order| self.handle_voter_event(order))?;
                }
            }
            other => return Ok(Some(other)),
        }
        Ok(None)
    }

    /// Whether a grant answers the current request with a session number that this process has used already.
    pub(super) fn is_granted_again(&self, nonce: u64, id: SessionId) -> bool {
        let is_awaited = matches!(&self.state, SessionState::Asking(asking) if asking.nonce == nonce);
        is_awaited && self.has_begun && self.newest_begun >= Some(id)
    }

    /// Handles the leader's grant of a session. If it answers the current request, the session begins. If it answers an
    /// older request, the node first asks to renew the lease. A node that shuts down declines the session.
    ///
    /// `stored` is the lease that the grant names, or else zero.
    pub(super) fn granted(&mut self, nonce: u64, id: SessionId, stored: Duration) {
        let now = self.processes.now();
        if let SessionState::Asking(asking) = &mut self.state {
            asking.replace_old_nonce(now, self.times.grown_to(stored).lease, self.random);
        }
        if let SessionState::Asking(asking) = &mut self.state
            && let Some(position) = asking.earlier.iter().position(|earlier| *earlier == nonce)
            && asking.late.is_none()
            && self.newest_begun < Some(id)
        {
            asking.earlier.remove(position);
            // The grant answers an old request, so the session may be used only after a lease renewal. Create a
            // placeholder lease to track that renewal. It begins 1 ms in the past, because the renewal request is sent
            // right now, and counts only if it is later than the lease's start.
            let lease = Lease::granted(self.times, stored, now.minus(Duration::from_millis(1)));
            asking.late = Some(Box::new(LateGrant {
                nonce,
                id,
                lease,
                orders: Vec::new(),
            }));
            self.beat_for_late_grant(now);
            return;
        }
        let asked = match &self.state {
            SessionState::Asking(asking) => {
                if asking.nonce == nonce && self.leaves_since.is_none() {
                    asking.first
                } else {
                    None
                }
            }
            SessionState::Held(_) => None,
        };
        let lease = asked
            .map(|asked| Lease::granted(self.times, stored, asked))
            .filter(|lease| !lease.is_over(now));
        match lease {
            Some(lease) => self.begin(id, lease),
            None => self.decline(nonce, id),
        }
    }

    fn begin(&mut self, id: SessionId, lease: Lease) {
        // If a held session were replaced without being ended, its runs would never be stopped.
        assert!(
            matches!(self.state, SessionState::Asking(_)),
            "{id} begins while another session is held"
        );
        debug_assert!(self.leaves_since.is_none(), "{id} begins during a shutdown");
        // Record the session on disk, so that the node can report it as over after a restart. The write runs in the
        // background. No run starts under the session until it is done, but the lease is already renewed.
        self.record.begin(id, &self.left());
        self.newest_begun = Some(id);
        self.has_begun = true;
        self.guard.expect_fence(id, lease.kill_at());
        self.guard.sent_kill_time(self.processes.now());
        self.processes.order(ChildOrder::Renew(id, lease.renewal()));
        tracing::info!(session = %id, "a session is granted");
        self.refusal = None;
        let (runs, adoption) = std::mem::take(&mut self.survivors).pass_on();
        self.state = SessionState::Held(Box::new(HeldSession::begun(id, lease, runs, adoption)));
        debug_assert!(
            self.own_sessions()
                .iter()
                .all(|session| self.record.sessions().contains(session)),
            "the record must name every session that may still have processes"
        );
        self.report_adoption();
        self.beat();
    }

    /// Handles the result of writing the session to disk. After that write, runs may start under the session, and it
    /// may take over the runs that outlived an older one.
    pub(super) fn recorded(&mut self, saved: std::io::Result<()>) -> Result<(), RunnerError> {
        saved.map_err(|source| RunnerError::Record {
            path: self.record.path(),
            source,
        })?;
        self.report_adoption();
        self.adapt_lease();
        Ok(())
    }

    /// Records on disk that the shutdown has stopped all children.
    pub(super) async fn record_stop(&mut self) {
        let Some(session) = self.left_under else { return };
        self.record.stop(session);
        if let Err(error) = self.record.save_unless_full().await {
            tracing::warn!(%error, "cannot record that all children were stopped: the cluster may count this node as lost");
        }
    }

    /// Declines a session that was granted too late, or during a shutdown, by telling the voters that the node will
    /// never use it. Otherwise the children assigned to it would wait for a whole lease, and then count as lost. The
    /// message is sent only once. If it is lost, the session ends with its lease.
    fn decline(&mut self, nonce: u64, id: SessionId) {
        if self.newest_begun >= Some(id) {
            return; // The grant repeats a session that was already begun.
        }
        if let SessionState::Asking(asking) = &mut self.state {
            // Forget the nonce of the request, so that a repeated grant cannot begin the declined session.
            asking.earlier.retain(|earlier| *earlier != nonce);
            if asking.nonce == nonce {
                asking.nonce = (self.random)();
                asking.first = None;
            }
        }
        tracing::info!(session = %id, "a session was granted too late or during shutdown: the node does not use it");
        self.voters.broadcast(&RunnerMessage::Observe {
            session: id,
            number: 1,
            observation: Observation::Left,
        });
    }
}
