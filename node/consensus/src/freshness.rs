//! Tracks whether this voter's state is current, which means that a leader with a majority confirms it.
//!
//! ```text
//!   health, metrics ── view() ──► a task in the api crate ── a linearizable read ──► the leader
//!   stale reads ────── seen() ──► the result of that task's last check
//! ```
//!
//! It is not enough that Raft names a leader. A leader that has lost its majority still considers itself the leader,
//! while its state stands still. This module has only the types and channels, and `pando_node_api` runs the checks. An
//! agent holds no state, so it has no tracker.

use std::time::Duration;

use pando_protocol::ids::NodeName;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

/// The capacity of the queue of requests to check whether this voter's state is current. If it is full, senders wait.
/// One check answers all queued requests.
const QUESTIONS_WAITING: usize = 64;

/// The result of the last check of whether this voter's state is current.
#[derive(Debug, Clone)]
pub struct FreshnessView {
    /// The leader that confirmed the state in the last check, or `None` if that check failed. A check succeeds if the
    /// leader proves that a majority follows it, and this voter has applied all entries that were committed before.
    pub leader: Option<NodeName>,
    /// When the last check began in which a leader confirmed that this voter's state is current. Before the first such
    /// check, it is the time at which this node started.
    pub confirmed_at: Instant,
    /// Whether a leader has confirmed, since this node started, that its copy of the state is current. Until then that
    /// copy may be of any age.
    pub has_caught_up: bool,
}

impl FreshnessView {
    /// The time since a leader last confirmed that this voter's state is current. It is zero if the latest check
    /// succeeded.
    pub fn age(&self) -> Duration {
        if self.leader.is_some() {
            Duration::ZERO
        } else {
            self.confirmed_at.elapsed()
        }
    }
}

/// The handle for asking whether this voter's state is current. Cheap to clone.
#[derive(Debug, Clone)]
pub struct FreshnessTracker {
    questions: mpsc::Sender<oneshot::Sender<FreshnessView>>,
    seen: watch::Receiver<FreshnessView>,
}

/// The other ends of a [`FreshnessTracker`]'s channels, for the task that checks whether this voter's state is current.
#[derive(Debug)]
pub struct FreshnessEnds {
    /// Receives the requests to check whether the state is current. Each request is just the channel for its answer.
    pub questions: mpsc::Receiver<oneshot::Sender<FreshnessView>>,
    /// Publishes the result of the last check.
    pub seen: watch::Sender<FreshnessView>,
}

impl FreshnessTracker {
    /// Creates the tracker and the other ends of its channels. The voter's state counts as outdated until a leader
    /// confirms it.
    pub fn new() -> (Self, FreshnessEnds) {
        let (ask, questions) = mpsc::channel(QUESTIONS_WAITING);
        let (found, seen) = watch::channel(FreshnessView {
            leader: None,
            confirmed_at: Instant::now(),
            has_caught_up: false,
        });
        (Self { questions: ask, seen }, FreshnessEnds { questions, seen: found })
    }

    /// Checks with the leader whether this voter's state is current, and returns within a second. If a check has ended
    /// within the last few hundred milliseconds, its result is reused.
    pub async fn view(&self) -> FreshnessView {
        let (reply, answer) = oneshot::channel();
        _ = self.questions.send(reply).await;
        // No answer comes only if the node is stopping. Report the state as unconfirmed then.
        answer.await.unwrap_or_else(|_| FreshnessView {
            leader: None,
            ..self.seen()
        })
    }

    /// Subscribes to the results of the checks.
    pub fn watch(&self) -> watch::Receiver<FreshnessView> {
        self.seen.clone()
    }

    /// The result of the last check of whether this voter's state is current. It is at most about two seconds old.
    pub fn seen(&self) -> FreshnessView {
        self.seen.borrow().clone()
    }
}
