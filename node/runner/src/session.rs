//! Runs the main loop of the runner, the part of a node that starts and stops children.
//! It either asks the cluster for a session or holds one.
//!
//! ```text
//!   Asking ── a session is granted ──► Held ── starts and stops processes
//!     ▲                                 │
//!     └── the lease ends, the guard fences, or the leader ends the session
//! ```
//!
//! | Module | Subject |
//! | --- | --- |
//! | `asking` | Requests a session, and begins or declines a grant. |
//! | `acting`, `runs` | Starts and stops runs to match the desired state. |
//! | `messages`, `outbox` | Sends beats and observations, and handles the messages of voters. |
//! | `lease_length` | Lengthens and shortens the lease. |
//! | `mail` | Passes deliveries to workers, and reports their results. |
//! | `guard`, `guard_watch` | Handles the guard's messages, and stands in for a guard that is late. |
//! | `giving_back` | Gives back the runs that this node cannot start in time. |
//! | `over`, `surviving` | Ends a session, and carries surviving runs over to the next one. |
//! | `leaving` | Shuts the node down in order. |
//! | `handover` | Hands the session over to the node's next program. |
//! | `handle` | Gives the rest of the node access to the runner. |

mod acting;
mod asking;
mod finishing;
mod giving_back;
mod guard;
mod guard_watch;
mod handle;
mod handover;
mod lease_length;
mod leaving;
mod mail;
mod messages;
mod outbox;
mod over;
mod runs;
mod surviving;

use std::collections::BTreeSet;
use std::time::Duration;

use pando_node_guard::BootTime;
use pando_protocol::ids::{NodeName, SessionId};
use pando_protocol::session::{Desired, NodeRole, RunnerMessage};
use pando_protocol::spec::Label;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use self::asking::PendingSession;
use self::finishing::FinishingRuns;
use self::giving_back::GivenBack;
use self::guard_watch::GuardWatch;
use self::handle::SignalRequest;
pub use self::handle::{Presence, RunnerHandle};
use self::handover::HandoverProgress;
pub use self::handover::{FrozenRunner, HandoverControl, SavedSession};
use self::leaving::{ShutdownProgress, StopDeadlines};
use self::mail::SessionMail;
use self::outbox::Outbox;
use self::runs::SessionRuns;
use self::surviving::{Adoption, SurvivingRuns};
use crate::error::{RunnerError, Silence};
use crate::lease::Lease;
pub use crate::lease::LeaseTimes;
use crate::lease::loss::LeaseLosses;
use crate::messages::{ChildEvent, Processes};
use crate::record::SessionRecord;
use crate::voters::{VoterEvent, Voters};

/// The description of a node in its request for a session.
#[derive(Debug, Clone)]
pub struct Facts {
    /// The name of the node.
    pub node: NodeName,
    /// The address that the node advertises.
    pub address: String,
    /// Whether the node is a voter or an agent.
    pub role: NodeRole,
    /// The labels of the node.
    pub labels: Vec<Label>,
    /// The capacity of the node, in slots.
    pub slots: u32,
    /// The id of the node process.
    pub pid: u32,
}

/// Holds the node's session, and starts and stops its children. Delays use tokio's clock, and leases use the boot
/// clock.
pub struct Runner<P: Processes> {
    facts: Facts,
    times: LeaseTimes,
    voters: Voters,
    processes: P,
    record: SessionRecord,
    state: SessionState,
    /// The sessions that are over, but whose processes the guard has not yet reported as gone. The guard does not wait
    /// for runs that may outlive their session because of their `on_disconnect` setting.
    lingering: BTreeSet<SessionId>,
    /// While the node has no session, the runs that have outlived the last one because of their `on_disconnect`.
    survivors: SurvivingRuns,
    guard: GuardWatch,
    requests: mpsc::Receiver<SignalRequest>,
    presence: watch::Sender<Presence>,
    random: fn() -> u64,
    /// When the node was asked to shut down. From then on, the runner requests no new session.
    leaves_since: Option<BootTime>,
    stop_deadlines: StopDeadlines,
    /// The session that the runner held when the shutdown began.
    left_under: Option<SessionId>,
    /// The reason of the last refusal of a session, so that it is logged only once.
    refusal: Option<String>,
    /// The newest session that this node has ever used. Session ids only grow, so no process can have started under a
    /// higher id.
    newest_begun: Option<SessionId>,
    /// Whether this process has begun that session, and not an earlier one.
    has_begun: bool,
    /// The version of the rules that the cluster follows. It is 0 until a leader has sent it.
    rules: u32,
    /// The newest lease that a voter has advised, after the log index of that advice.
    advice: Option<(u64, Duration)>,
    /// The number of leases that this process has lost, by reason.
    losses: LeaseLosses,
    /// Whether the leader has renewed the lease since the node sent its last renewal request.
    was_renewed: bool,
    handover: Option<HandoverProgress>,
    handover_control: HandoverControl,
}

enum SessionState {
    /// The runner has no session, and asks for one.
    Asking(PendingSession),
    /// The runner holds a session.
    Held(Box<HeldSession>),
}

struct HeldSession {
    id: SessionId,
    lease: Lease,
    runs: SessionRuns,
    outbox: Outbox,
    /// The deliveries to the workers of this node, and their results.
    mail: SessionMail,
    /// The runs that this session takes over from older sessions, which they outlived. This is `None` once the leader
    /// has confirmed the takeover.
    adoption: Option<Adoption>,
    /// The leader's newest list of what should run here. It is stored only while this session takes over runs from an
    /// older one, and is applied again once the cluster has confirmed that takeover.
    newest: Option<Desired>,
    /// Whether the Raft log has a report from this session, which tells the cluster that the node uses the session. If
    /// the lease ends without one, the cluster assumes that nothing started here, and starts the children elsewhere. So
    /// runs that can outlive the lease (`on_disconnect = "keep"` or `stop_after`) must wait until this is true.
    is_known: bool,
    /// Whether this session has reported the earlier ones that the node cannot prove to be over.
    has_reported_unproven: bool,
    leader: Option<NodeName>,
    /// When the last answer that renewed the lease arrived.
    renewed_at: Option<BootTime>,
    /// The last [`RunnerMessage::Holds`] that was sent to all voters. It names this session and the newest mailbox
    /// delivery that the node has received.
    last_holds: Option<RunnerMessage>,
    leaving: Option<ShutdownProgress>,
    finishing: FinishingRuns,
    given_back: GivenBack,
    /// The voter whose newest list of runs is older than one that this node has acted on, and when it first renewed
    /// the lease after that.
    outdated: Option<(NodeName, Option<BootTime>)>,
}

impl HeldSession {
    fn begun(id: SessionId, lease: Lease, runs: SessionRuns, adoption: Option<Adoption>) -> Self {
        Self {
            id,
            lease,
            runs,
            outbox: Outbox::default(),
            mail: SessionMail::default(),
            adoption,
            newest: None,
            is_known: false,
            has_reported_unproven: false,
            leader: None,
            renewed_at: None,
            last_holds: None,
            leaving: None,
            finishing: FinishingRuns::default(),
            given_back: GivenBack::default(),
            outdated: None,
        }
    }
}

/// An event that wakes the main loop.
enum RunnerInput {
    HandoverRequested,
    StopRequested,
    Child(Option<ChildEvent>),
    Voter(VoterEvent),
    Request(SignalRequest),
    Recorded(std::io::Result<()>),
    Time,
}

/// The inputs of the main loop.
pub struct Feeds {
    /// The messages from the voters.
    pub voter_events: mpsc::Receiver<VoterEvent>,
    /// The events of children and of the guard.
    pub children: mpsc::Receiver<ChildEvent>,
    /// This token is cancelled as soon as the node is asked to shut down. The token `stop` is cancelled later, after
    /// the node has handed over its Raft leadership, if it was the leader.
    pub stop_requested: CancellationToken,
    /// This token is cancelled when the runner must begin to stop its children.
    pub stop: CancellationToken,
}

impl<P: Processes> Runner<P> {
    /// Creates a runner and its handle. `random` returns random numbers, which serve as the nonces of session requests.
    pub fn new(
        facts: Facts,
        times: LeaseTimes,
        voters: Voters,
        processes: P,
        record: SessionRecord,
        random: fn() -> u64,
    ) -> (Self, RunnerHandle) {
        let (handle, requests, presence) = RunnerHandle::new();
        let now = processes.now();
        let state = SessionState::Asking(PendingSession::at_once(random(), now));
        let guard = GuardWatch::new(times.lease, now);
        let lingering = BTreeSet::new();
        let newest_begun = record.sessions().into_iter().max();
        let runner = Self {
            facts,
            times,
            voters,
            processes,
            record,
            state,
            lingering,
            survivors: SurvivingRuns::default(),
            guard,
            requests,
            presence,
            random,
            leaves_since: None,
            stop_deadlines: StopDeadlines::default(),
            left_under: None,
            refusal: None,
            newest_begun,
            has_begun: false,
            rules: 0,
            advice: None,
            losses: LeaseLosses::default(),
            was_renewed: false,
            handover: None,
            handover_control: handle.handover.clone(),
        };
        (runner, handle)
    }

    /// Runs the main loop until the shutdown is complete, or until a fatal error such as the loss of the guard. After
    /// an error the node must exit, because it can no longer guarantee that its children end with its lease.
    ///
    /// The loop also ends if the runner freezes for a handover.
    pub async fn run(mut self, mut feeds: Feeds) -> Result<Option<FrozenRunner>, RunnerError> {
        let mut beat_at = Instant::now();
        loop {
            if self.has_left() {
                self.record_stop().await;
                return Ok(None);
            }
            if let Some(children) = self.advance_handover().await {
                return Ok(self.into_frozen(children));
            }
            let wake = self.wake(beat_at);
            let wake = self
                .handover
                .as_ref()
                .map_or(wake, |handover| wake.min(handover.next_check));
            let input = tokio::select! {
                biased;
                () = feeds.stop.cancelled(), if self.leaves_since.is_none() => RunnerInput::StopRequested,
                saved = self.record.save(), if !self.record.is_saved() => RunnerInput::Recorded(saved),
                event = feeds.children.recv() => RunnerInput::Child(event),
                Some(event) = feeds.voter_events.recv() => RunnerInput::Voter(event),
                Some(request) = self.requests.recv() => RunnerInput::Request(request),
                () = self.handover_control.request.notified() => RunnerInput::HandoverRequested,
                () = tokio::time::sleep_until(wake) => RunnerInput::Time,
            };
            // Handle a message from the guard before the check below, so that a guard that has just answered does not
            // count as hung.
            if let RunnerInput::Child(Some(event)) = &input {
                self.handle_guard_event(event);
            }
            // Check the guard and the lease before any action. If this process was paused, it resumes here, and its
            // session may be over.
            if let Some(silence) = self.watch_guard(&input) {
                return Err(self.without_guard(silence, &mut feeds.children).await);
            }
            let checked_at = self.processes.now();
            self.end_lease();
            let lease_before = self.lease_end();
            // If the node was asked to shut down, report that before this exit. The signal that stops the node may have
            // ended the child too, and the cluster would otherwise count a crash.
            let is_exit = matches!(input, RunnerInput::Child(Some(ChildEvent::Exited { .. })));
            if is_exit && self.leaves_since.is_none() && feeds.stop_requested.is_cancelled() {
                self.leave();
            }
            match input {
                RunnerInput::StopRequested => self.leave(),
                RunnerInput::Child(Some(event)) => self.handle_child_event(event)?,
                RunnerInput::Child(None) => return Err(RunnerError::NotCleanedUp(Silence::Dead)),
                RunnerInput::Voter(event) => self.handle_voter_event(event)?,
                RunnerInput::Request(request) => self.handle_signal_request(request),
                RunnerInput::Recorded(saved) => self.recorded(saved)?,
                RunnerInput::HandoverRequested => self.begin_handover(),
                RunnerInput::Time => {}
            }
            self.assert_lease_is_valid(checked_at, lease_before);
            self.start_due();
            self.stop_alone();
            self.send_due_observations();
            if Instant::now() >= beat_at {
                beat_at = Instant::now() + self.times.beat;
                self.adapt_lease();
                self.report_unproven();
                self.beat();
                self.give_back_late_runs();
                self.publish_presence();
            }
            if self.presence.borrow().session != self.session() {
                self.publish_presence();
            }
        }
    }

    /// When the main loop must wake up next: to renew the lease, to check the lease or the guard, to send a delayed
    /// report, or to start a run.
    fn wake(&self, beat_at: Instant) -> Instant {
        let now = self.processes.now();
        let first_check = |runs: &SessionRuns, others: [Option<BootTime>; 2]| {
            let overdue = runs
                .next_kill_time()
                .map(|at| at.plus(self.guard.kill_report_timeout(now)));
            let checks = others.into_iter().chain([self.guard.next_check(), overdue]).flatten();
            checks
                .map(|check| Instant::now() + check.since(now))
                .fold(beat_at, Instant::min)
        };
        let early = |start: Instant| start - self.processes.lead();
        let SessionState::Held(session) = &self.state else {
            let restarts = if self.leaves_since.is_none() {
                self.survivors.runs.next_start(false).map(early)
            } else {
                None
            };
            return restarts
                .into_iter()
                .fold(first_check(&self.survivors.runs, [None, None]), Instant::min);
        };
        let check = first_check(&session.runs, [session.outbox.held_until(), Some(session.lease.end())]);
        // A node that shuts down starts no more runs.
        if session.leaving.is_some() || !self.record.is_saved() {
            return check;
        }
        let starts = session.runs.next_start(session.is_known).map(early);
        starts.into_iter().fold(check, Instant::min)
    }

    /// When the lease of the current session ends, if the runner has a session.
    fn lease_end(&self) -> Option<BootTime> {
        match &self.state {
            SessionState::Held(session) => Some(session.lease.end()),
            SessionState::Asking(_) => None,
        }
    }

    /// Asserts in debug builds that the main loop has handled its last input under a valid lease. `before` is the end
    /// of the lease before that input, and `checked_at` is when the loop last checked the lease.
    ///
    /// The assertion uses `checked_at` instead of the current time, because this process may have been paused since
    /// then. Such a pause does no harm, because the guard refuses to start a run after the lease has ended.
    fn assert_lease_is_valid(&self, checked_at: BootTime, before: Option<BootTime>) {
        let SessionState::Held(session) = &self.state else {
            return;
        };
        let end = session.lease.end();
        debug_assert!(
            checked_at < end,
            "the runner must not act under a session whose lease has ended"
        );
        debug_assert!(
            before <= Some(end),
            "the end of a lease must never move back within a session"
        );
        debug_assert!(
            end <= self.processes.now().plus(session.lease.length()),
            "a lease must count from a request or a beat that was already sent"
        );
    }

    fn holds(&self, id: SessionId) -> bool {
        matches!(&self.state, SessionState::Held(session) if session.id == id)
    }

    /// The runs of the current session. Without a session, these are the runs that have outlived the last one.
    fn runs(&mut self) -> &mut SessionRuns {
        match &mut self.state {
            SessionState::Held(session) => &mut session.runs,
            SessionState::Asking(_) => &mut self.survivors.runs,
        }
    }
}

#[cfg(test)]
mod tests;
