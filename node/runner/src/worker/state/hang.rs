//! Ends a worker with `reports_hangs` after one of its handlers has hung.
//!
//! A thread or process of that handler may still run, so only the end of the worker makes a retry safe. The node sends
//! `cancel` and `stop`, and keeps the handler's error for the report of the exit. It kills the worker as soon as that
//! holds no message, or after one more `handling_timeout`.

use std::collections::BTreeSet;
use std::time::Duration;

use pando_protocol::mail::{Readiness, WorkerResult};
use tokio::time::Instant;

use super::{Outputs, WorkerState};
use crate::messages::{Hang, KillReason, Remains};

/// The most bytes of errors in the report of one exit, which must fit into a log entry. Further errors are left empty.
const ERROR_BYTES: usize = 256 << 10;

/// What the node knows about a worker that it is ending because of a hang.
#[derive(Debug)]
pub(super) struct EndAfterHang {
    /// When the node has noticed the hang.
    pub since: Instant,
    /// The hung deliveries for which the worker has sent no result yet.
    unreported: BTreeSet<u64>,
    errors: Vec<(u64, String)>,
    error_bytes: usize,
}

impl EndAfterHang {
    /// Takes the result of a delivery, and returns whether it must wait for the end of the worker.
    pub fn keeps_back(&mut self, number: u64, outcome: &WorkerResult) -> bool {
        if !self.unreported.remove(&number) {
            return false;
        }
        let error = match outcome {
            WorkerResult::Failed { error } | WorkerResult::RetryAfter { error, .. } | WorkerResult::Hung { error } => {
                error.as_str()
            }
            WorkerResult::Returned | WorkerResult::Untouched => "",
            // The handler has finished just before the cancellation.
            WorkerResult::Done { .. } | WorkerResult::DoneWith(_) | WorkerResult::Rejected { .. } => return false,
        };
        self.error_bytes += error.len();
        let kept = if self.error_bytes <= ERROR_BYTES { error } else { "" };
        self.errors.push((number, kept.to_owned()));
        true
    }

    /// Adds the hung messages to what the worker has left behind. The reported ones are blamed too, because rules
    /// before version 10 do not read their errors.
    pub fn complete(&self, remains: Remains, limit: Duration) -> Remains {
        let reported = self.errors.iter().map(|(number, _)| number);
        let blamed: BTreeSet<&u64> = reported.chain(&self.unreported).chain(&remains.blamed).collect();
        Remains {
            blamed: blamed.into_iter().copied().collect(),
            unstarted: Vec::new(),
            hang: Some(Hang {
                limit,
                errors: self.errors.clone(),
            }),
            ..remains
        }
    }
}

impl WorkerState {
    /// Asks the worker to end the handlers of these messages, and to start no others.
    pub(super) fn stop_after_hang(&mut self, hung: BTreeSet<u64>, now: Instant, outputs: &mut Outputs) {
        self.cancel(&hung, now);
        self.send_stop_line();
        self.after_hang = Some(EndAfterHang {
            since: now,
            unreported: hung,
            errors: Vec::new(),
            error_bytes: 0,
        });
        // For the cluster, the worker holds the hung message until its exit. So with this prefetch, it gets no other.
        self.lowered = None;
        outputs.ready = self.readiness.map(|readiness| Readiness {
            prefetch: 1,
            ..readiness
        });
        self.go_on_after_hang(now, outputs);
    }

    /// Returns the messages that wait for the worker, and kills it if it has nothing left to finish.
    pub(super) fn go_on_after_hang(&mut self, now: Instant, outputs: &mut Outputs) {
        let Some(after_hang) = &self.after_hang else { return };
        let unreported = after_hang.unreported.clone();
        let is_over = self.numbers.is_empty() || now >= self.kill_time(after_hang);
        while let Some((number, ..)) = self.waiting.pop_front() {
            self.return_untouched(number, outputs);
        }
        if !is_over || !self.watches_for_hangs() || self.verdict.is_some() {
            return;
        }
        // A worker that has not even answered may be blocked by another of its handlers.
        let deliveries = if unreported.is_empty() {
            unreported
        } else {
            self.suspects_of_hang(unreported, now)
        };
        let limit = self.limits.handling_timeout;
        self.decide(KillReason::Hung { limit, deliveries }, outputs);
    }

    /// When [`Self::go_on_after_hang`] has something to do.
    pub(super) fn deadline_after_hang(&self, after_hang: &EndAfterHang) -> Instant {
        match self.waiting.front() {
            Some((_, arrived, _)) => *arrived,
            None => self.kill_time(after_hang),
        }
    }

    fn kill_time(&self, after_hang: &EndAfterHang) -> Instant {
        let latest = after_hang.since + self.limits.handling_timeout;
        self.closed_since
            .map_or(latest, |since| latest.min(since + super::CLOSED_TIMEOUT))
    }
}
