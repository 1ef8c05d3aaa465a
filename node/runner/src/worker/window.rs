//! Decides how much of its prefetch a worker in a pool gets.
//!
//! The node cannot take back a message that it has written to the socket. If the worker is busy with a long job, that
//! message waits although other workers are idle. So a worker gets as many messages as it handles at once, and extra
//! ones only while it is fast.
//!
//! A worker need not declare its concurrency. The node then finds it by a trial: it gives a second message to the
//! busy worker and sees whether the worker starts it.

use std::time::Duration;

use tokio::time::Instant;

/// A worker counts as fast if it settles a message within this time. A slower worker gains little from extra messages.
const FAST: Duration = Duration::from_millis(5);
/// After this long without messages, the speed of a worker says nothing about its next jobs.
const SPEED_KNOWN_FOR: Duration = Duration::from_millis(100);
/// A worker that starts nothing for this long is assumed to wait for a full batch.
const BATCH_AFTER: Duration = Duration::from_millis(250);
/// Messages must have waited this long for the busy worker before its first trial.
const FIRST_TRIAL_AFTER: Duration = Duration::from_secs(1);
/// The factor by which the interval between trials grows. Trials must become rare, because each can leave one message
/// waiting behind a long job.
const TRIAL_BACKOFF: u32 = 8;
/// A trial is cancelled if no second message arrives within this time.
const TRIAL_OPEN_FOR: Duration = Duration::from_millis(500);

/// The messages that a worker holds at one moment.
#[derive(Debug, Clone, Copy)]
pub struct Load {
    /// The number of messages that the worker has received and not settled.
    pub given: usize,
    /// The number of unsettled messages that the worker has started.
    pub started: usize,
    /// Whether the window may be holding back messages from the worker.
    pub has_backlog: bool,
}

/// The number of messages that a worker may have.
#[derive(Debug)]
pub struct DeliveryWindow {
    /// The most messages that the worker has handled at once, or declared.
    concurrency: usize,
    is_declared: bool,
    spare: usize,
    phase: Phase,
    since: Instant,
    trial: ConcurrencyTrial,
    trial_interval: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Empty,
    NothingStarted,
    Busy,
    BusyWithBacklog,
}

#[derive(Debug, Clone, Copy)]
enum ConcurrencyTrial {
    /// The next trial opens after this much more time in [`Phase::BusyWithBacklog`].
    After(Duration),
    /// The trial waits for a second message until this time.
    Open(Instant),
    /// The trial lasts for this many more results, so that a worker can also form a batch of two.
    Running(usize),
}

impl DeliveryWindow {
    /// The window of a worker that has just become ready.
    pub fn new(concurrency: Option<u32>, now: Instant) -> Self {
        Self {
            concurrency: concurrency.unwrap_or(1).max(1) as usize,
            is_declared: concurrency.is_some(),
            spare: 0,
            phase: Phase::Empty,
            since: now,
            trial: ConcurrencyTrial::After(FIRST_TRIAL_AFTER),
            trial_interval: FIRST_TRIAL_AFTER,
        }
    }

    /// The number of messages that the worker may hold, if its prefetch allows them.
    pub fn size(&self) -> usize {
        let may_start_more =
            !self.is_declared && (self.concurrency > 1 || !matches!(self.trial, ConcurrencyTrial::After(_)));
        self.concurrency.saturating_add(self.spare.max(may_start_more.into()))
    }

    /// When the window may grow without any event. The caller must call [`Self::update`] then.
    pub fn deadline(&self) -> Option<Instant> {
        match (self.phase, self.trial) {
            (Phase::NothingStarted, _) if self.spare < usize::MAX => Some(self.since + BATCH_AFTER),
            (Phase::BusyWithBacklog, ConcurrencyTrial::After(rest)) if !self.is_declared => Some(self.since + rest),
            _ => None,
        }
    }

    /// Applies the time that has passed since the last update, and records the worker's current load.
    pub fn update(&mut self, Load { given, started, has_backlog }: Load, now: Instant) {
        let passed = now.saturating_duration_since(self.since);
        match (self.phase, self.trial) {
            (Phase::Empty, _) if passed >= SPEED_KNOWN_FOR => self.spare = 0,
            (Phase::NothingStarted, _) if passed >= BATCH_AFTER && started == 0 => self.spare = usize::MAX,
            (Phase::BusyWithBacklog, ConcurrencyTrial::After(rest)) if passed < rest => {
                self.trial = ConcurrencyTrial::After(rest - passed);
            }
            (Phase::BusyWithBacklog, ConcurrencyTrial::After(_)) => {
                self.trial = ConcurrencyTrial::Open(now + TRIAL_OPEN_FOR);
            }
            _ => {}
        }
        match self.trial {
            ConcurrencyTrial::Open(_) if given > 1 => self.trial = ConcurrencyTrial::Running(2),
            ConcurrencyTrial::Open(until) if until <= now => self.trial = ConcurrencyTrial::After(self.trial_interval),
            ConcurrencyTrial::After(_) | ConcurrencyTrial::Open(_) | ConcurrencyTrial::Running(_) => {}
        }
        self.concurrency = self.concurrency.max(started);
        let phase = match (given, started) {
            (0, _) => Phase::Empty,
            (_, 0) => Phase::NothingStarted,
            _ if has_backlog => Phase::BusyWithBacklog,
            _ => Phase::Busy,
        };
        if phase != self.phase || phase == Phase::BusyWithBacklog {
            self.phase = phase;
            self.since = now;
        }
    }

    /// Notes that the worker has settled a message, `took` after starting it.
    pub fn settled(&mut self, took: Duration, prefetch: usize) {
        let spare = self.spare.min(prefetch);
        self.spare = if took < FAST { spare + 1 } else { spare / 2 };
        match self.trial {
            ConcurrencyTrial::Running(1) => {
                self.trial_interval *= TRIAL_BACKOFF;
                self.trial = ConcurrencyTrial::After(self.trial_interval);
            }
            ConcurrencyTrial::Running(results) => self.trial = ConcurrencyTrial::Running(results - 1),
            ConcurrencyTrial::After(_) | ConcurrencyTrial::Open(_) => {}
        }
    }
}
