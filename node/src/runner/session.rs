//! The runner: one loop that takes what comes in, and what it knows of its session. What it does is beside it, by subject:
//!
//! ```text
//!   Asking ── asking: asks, begins what is granted in time ──► Held ── acting: makes run what should ──► processes
//!     ▲                                                        │  └─── leaving: told to go
//!     └── over: the lease, the guard or the leader ends it ◄───┘
//!
//!   words: beats, observations, and what voters say    guard: its word, and its silence    handle: for the rest of the node
//!   mail: messages to workers, and what they say of them
//! ```

mod acting;
mod asking;
mod guard;
mod guard_watch;
mod handle;
mod leaving;
mod mail;
mod outbox;
mod over;
mod runs;
mod surviving;
mod words;

use std::collections::BTreeSet;
use std::time::Duration;

use pando_protocol::ids::{NodeName, SessionId};
use pando_protocol::session::{Desired, NodeRole, RunnerWord};
use pando_protocol::spec::Label;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use self::asking::PendingSession;
use self::guard_watch::GuardWatch;
use self::handle::SignalRequest;
pub use self::handle::{Presence, RunnerHandle};
use self::leaving::ShutdownProgress;
pub use self::leaving::{LAST_WORD_LIMIT, LEAVE_LIMIT};
use self::mail::SessionMail;
use self::outbox::Outbox;
use self::runs::SessionRuns;
use self::surviving::{Adoption, SurvivingRuns};
use crate::guard::BootTime;
use crate::guard::words::ToGuard;
use crate::runner::error::{RunnerError, Silence};
use crate::runner::lease::Lease;
use crate::runner::lease::loss::LeaseLosses;
use crate::runner::messages::{ChildEvent, ChildOrder, Processes};
use crate::runner::record::SessionRecord;
use crate::runner::voters::{Heard, Voters};

/// What a node tells of itself when it asks for a session.
#[derive(Debug, Clone)]
pub struct Facts {
    /// Its name.
    pub node: NodeName,
    /// Where it answers.
    pub address: String,
    /// Voter or agent.
    pub role: NodeRole,
    /// Its labels.
    pub labels: Vec<Label>,
    /// Its capacity.
    pub slots: u32,
    /// The node process.
    pub pid: u32,
}

/// The times of a runner.
#[derive(Debug, Clone, Copy)]
pub struct LeaseTimes {
    /// Between two beats.
    pub beat: Duration,
    /// The length of a lease.
    pub lease: Duration,
}

/// The runner. Delays count on tokio's clock, and leases on the boot clock.
pub struct Runner<P: Processes> {
    facts: Facts,
    pace: LeaseTimes,
    voters: Voters,
    processes: P,
    record: SessionRecord,
    state: SessionState,
    /// Sessions that are over, whose processes are not known to be gone, but for those that are kept.
    lingering: BTreeSet<SessionId>,
    /// What is kept while no session is held.
    kept: SurvivingRuns,
    guard: GuardWatch,
    requests: mpsc::Receiver<SignalRequest>,
    presence: watch::Sender<Presence>,
    dice: fn() -> u64,
    /// Since when it is told to go: no new session is asked for.
    leaves_since: Option<BootTime>,
    /// The session that was held then.
    left_under: Option<SessionId>,
    /// Why no session was granted, as it was told last.
    refusal: Option<String>,
    /// The newest session that was ever begun. Numbers grow, so that any later one was not.
    newest_begun: Option<SessionId>,
    /// The leases that this process has lost.
    losses: LeaseLosses,
    /// Whether the lease was renewed since the last beat.
    was_renewed: bool,
}

enum SessionState {
    /// A session is asked for.
    Asking(PendingSession),
    /// A session is held.
    Held(Box<HeldSession>),
}

struct HeldSession {
    id: SessionId,
    lease: Lease,
    runs: SessionRuns,
    outbox: Outbox,
    /// Messages for workers here, and what these say of them.
    mail: SessionMail,
    /// What it took over from older sessions, until the cluster is known to have applied that.
    adoption: Option<Adoption>,
    /// What should run, as it was told last. It is kept only during an adoption.
    newest: Option<Desired>,
    /// Whether the cluster knows that this session was begun. Before it does, nothing that is kept starts: it would count as
    /// lost when the lease ends.
    is_known: bool,
    leader: Option<NodeName>,
    /// How old the newest answer may be before another one may lead.
    patience: Duration,
    /// What is held, as all voters were told last.
    said: Option<RunnerWord>,
    leaving: Option<ShutdownProgress>,
}

impl HeldSession {
    fn begun(id: SessionId, pace: LeaseTimes, lease: Lease, runs: SessionRuns, adoption: Option<Adoption>) -> Self {
        Self {
            id,
            lease,
            runs,
            outbox: Outbox::default(),
            mail: SessionMail::default(),
            adoption,
            newest: None,
            is_known: false,
            leader: None,
            patience: (pace.beat * UNANSWERED).min(pace.lease / 4),
            said: None,
            leaving: None,
        }
    }
}

/// A beat is put off by at most its interval divided by this.
const LARGEST_SHIFT: u32 = 20;
/// Once the newest answer is so many beats old, or a quarter of the lease, another one may lead.
const UNANSWERED: u32 = 3;

/// Why the loop goes on.
enum RunnerInput {
    StopRequested,
    Child(Option<ChildEvent>),
    Heard(Heard),
    Request(SignalRequest),
    Recorded(std::io::Result<()>),
    Time,
}

/// What runs goes through here: what the loop needs from outside.
pub struct Feeds {
    /// Words from the voters.
    pub heard: mpsc::Receiver<Heard>,
    /// What processes do.
    pub children: mpsc::Receiver<ChildEvent>,
    /// Cancelled as soon as the node is asked to shut down. `stop` follows once leadership has moved away.
    pub stop_requested: CancellationToken,
    /// When to go.
    pub stop: CancellationToken,
}

impl<P: Processes> Runner<P> {
    /// A runner, and the way to it. `dice` gives numbers that differ between requests.
    pub fn new(
        facts: Facts,
        pace: LeaseTimes,
        voters: Voters,
        processes: P,
        record: SessionRecord,
        dice: fn() -> u64,
    ) -> (Self, RunnerHandle) {
        let (handle, requests, presence) = RunnerHandle::new();
        let now = processes.now();
        let state = SessionState::Asking(PendingSession::at_once(dice(), now));
        let (guard, lingering) = (GuardWatch::new(pace.lease, now), BTreeSet::new());
        let newest_begun = record.sessions().into_iter().max();
        let runner = Self {
            facts,
            pace,
            voters,
            processes,
            record,
            state,
            lingering,
            kept: SurvivingRuns::default(),
            guard,
            requests,
            presence,
            dice,
            leaves_since: None,
            left_under: None,
            refusal: None,
            newest_begun,
            losses: LeaseLosses::default(),
            was_renewed: false,
        };
        (runner, handle)
    }

    /// Runs until `stop` and everything has stopped, or until the guard is lost.
    ///
    /// # Errors
    /// [`RunnerError`]: the node must end, since its children may not be fenced.
    pub async fn run(mut self, mut feeds: Feeds) -> Result<(), RunnerError> {
        let LeaseTimes { beat, lease } = self.pace;
        self.processes.order(ChildOrder::TellGuard(ToGuard::Pace { lease, beat }));
        let mut beat_at = Instant::now();
        loop {
            if self.has_left() {
                self.record_stop().await;
                return Ok(());
            }
            let wake = self.wake(beat_at);
            let input = tokio::select! {
                biased;
                () = feeds.stop.cancelled(), if self.leaves_since.is_none() => RunnerInput::StopRequested,
                saved = self.record.save(), if !self.record.is_saved() => RunnerInput::Recorded(saved),
                event = feeds.children.recv() => RunnerInput::Child(event),
                Some(heard) = feeds.heard.recv() => RunnerInput::Heard(heard),
                Some(request) = self.requests.recv() => RunnerInput::Request(request),
                () = tokio::time::sleep_until(wake) => RunnerInput::Time,
            };
            // What the guard says counts before its silence is judged.
            if let RunnerInput::Child(Some(event)) = &input {
                self.hear_guard(event);
            }
            // Before anything is done: a process that was stopped for a while goes on here, under a session that may be over.
            if let Some(silence) = self.silence() {
                return Err(self.without_guard(silence, &mut feeds.children).await);
            }
            self.end_lease();
            // The signal that stops the node may have ended this child too. The cluster must hear of the shutdown first.
            let is_exit = matches!(input, RunnerInput::Child(Some(ChildEvent::Exited { .. })));
            if is_exit && self.leaves_since.is_none() && feeds.stop_requested.is_cancelled() {
                self.leave();
            }
            let was_renewed = self.was_renewed;
            match input {
                RunnerInput::StopRequested => self.leave(),
                RunnerInput::Child(Some(event)) => self.child(event)?,
                RunnerInput::Child(None) => return Err(RunnerError::NotCleanedUp(Silence::Dead)),
                RunnerInput::Heard(heard) => self.hear(heard)?,
                RunnerInput::Request(request) => self.request(request),
                RunnerInput::Recorded(saved) => self.recorded(saved)?,
                RunnerInput::Time => {}
            }
            if self.was_renewed && !was_renewed {
                beat_at = self.in_step_with_the_leader(beat_at);
            }
            self.start_due();
            self.stop_alone();
            self.say_due();
            if Instant::now() >= beat_at {
                beat_at = Instant::now() + self.pace.beat;
                self.beat();
                self.tell_presence();
            }
            if self.presence.borrow().session != self.session() {
                self.tell_presence();
            }
        }
    }

    /// Moves the next beat a little closer to one interval after the answer that has just come.
    ///
    /// The leader answers right after a heartbeat. After a few steps, the beats of all runners therefore arrive together and just
    /// before a heartbeat. The leader then wakes up once for them, and its answers carry QUIC's acknowledgements.
    fn in_step_with_the_leader(&self, beat_at: Instant) -> Instant {
        (Instant::now() + self.pace.beat).min(beat_at + self.pace.beat / LARGEST_SHIFT)
    }

    /// When there is something to do though nothing is heard.
    fn wake(&self, beat_at: Instant) -> Instant {
        let SessionState::Held(session) = &self.state else {
            let restarts = self.kept.runs.next_start(false).filter(|_| self.leaves_since.is_none());
            return restarts.into_iter().fold(beat_at, Instant::min);
        };
        let now = self.processes.now();
        let held = session.outbox.held_until();
        let look = Instant::now() + held.into_iter().fold(session.lease.next_look(now), BootTime::min).since(now);
        // What has not started is not started any more by one that goes.
        let starts = session.runs.next_start(session.is_known).filter(|_| session.leaving.is_none());
        let starts = starts.filter(|_| self.record.is_saved());
        starts.into_iter().fold(beat_at.min(look), Instant::min)
    }

    fn holds(&self, id: SessionId) -> bool {
        matches!(&self.state, SessionState::Held(session) if session.id == id)
    }

    /// The runs of the session that is held, or those that are kept while none is.
    fn runs(&mut self) -> &mut SessionRuns {
        match &mut self.state {
            SessionState::Held(session) => &mut session.runs,
            SessionState::Asking(_) => &mut self.kept.runs,
        }
    }
}

#[cfg(test)]
mod tests;
