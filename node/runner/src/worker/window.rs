//! How much of its prefetch a worker in a pool gets.
//!
//! The node cannot take back a message that it has written to the socket. If the worker is busy with a long job, that
//! message waits although other workers are idle. So a worker gets as many messages as it handles at once, and spare
//! ones only while it is fast.
//!
//! A worker need not declare its concurrency. The node then finds it by a trial: it gives a second message to the
//! busy worker and sees whether the worker starts it.

use std::time::Duration;

use tokio::time::Instant;

/// A worker that takes longer for a message gains little from spare ones.
const FAST: Duration = Duration::from_millis(5);
/// After this long without messages, the speed of a worker says nothing about its next jobs.
const SPEED_KNOWN_FOR: Duration = Duration::from_millis(100);
/// A worker that starts nothing for this long is assumed to wait for a full batch.
const BATCH_AFTER: Duration = Duration::from_millis(250);
/// Messages must have waited this long for the busy worker before its first trial.
const FIRST_TRIAL_AFTER: Duration = Duration::from_secs(1);
/// Each further trial takes this many times longer to come, because a trial can strand one message.
const TRIAL_BACKOFF: u32 = 8;
/// A trial is called off if no second message arrives in this time.
const TRIAL_OPEN_FOR: Duration = Duration::from_millis(500);

/// What a worker has at one moment.
#[derive(Debug, Clone, Copy)]
pub struct Load {
    /// Messages that it got and has not settled.
    pub given: usize,
    /// How many of them it has started.
    pub started: usize,
    /// Whether the window may be keeping messages from it.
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
    /// It opens after this much more time in [`Phase::BusyWithBacklog`].
    After(Duration),
    /// It waits for a second message until then.
    Open(Instant),
    /// It lasts for this many more results, so that a worker can also form a batch of two.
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

    /// How many messages the worker may have, if its prefetch allows them.
    pub fn size(&self) -> usize {
        let may_start_more =
            !self.is_declared && (self.concurrency > 1 || !matches!(self.trial, ConcurrencyTrial::After(_)));
        self.concurrency.saturating_add(self.spare.max(may_start_more.into()))
    }

    /// When the window grows by itself. Call [`Self::update`] then.
    pub fn deadline(&self) -> Option<Instant> {
        match (self.phase, self.trial) {
            (Phase::NothingStarted, _) if self.spare < usize::MAX => Some(self.since + BATCH_AFTER),
            (Phase::BusyWithBacklog, ConcurrencyTrial::After(rest)) if !self.is_declared => Some(self.since + rest),
            _ => None,
        }
    }

    /// Accounts for the time that has passed, and notes what the worker has now.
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
            (self.phase, self.since) = (phase, now);
        }
    }

    /// The worker settled a message this long after it started it.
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
