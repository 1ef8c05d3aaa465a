//! Detects a guard that hangs. This is pure arithmetic on the boot clock.
//!
//! The guard must confirm each new kill time, and answer each ping. Pings continue during a network outage, because a
//! node that is cut off gets no new kill times, and depends on its guard most at that time.
//!
//! The guard handles messages in order. So the report of a start shows that it is still working through the messages
//! before a ping.
//!
//! A node that was paused may find its lease over before it has read the report of the fence. The guard must then still
//! deliver that report, and has much less time for it than for other answers.

use std::collections::VecDeque;
use std::time::Duration;

use pando_node_guard::BootTime;
use pando_protocol::ids::SessionId;

use crate::lease::FENCE_PATIENCE;

/// The number of checks for the report of a fence, spread over [`FENCE_PATIENCE`]. The node counts checks instead of
/// time, so that a further pause of the node costs the guard only one of them.
const FENCE_LOOKS: u32 = 10;

/// The answers that the node expects from the guard, and since when it has been waiting for them.
#[derive(Debug)]
pub struct GuardWatch {
    /// The longest time that the guard may take for an answer.
    patience: Duration,
    /// A longer gap between two checks means that the node itself was paused.
    pause: Duration,
    /// The time since which the newest kill time has been unconfirmed.
    unconfirmed_since: Option<BootTime>,
    /// The number and send time of each unanswered ping, oldest first. The timeout bounds the length of this queue.
    calls: VecDeque<(u64, BootTime)>,
    called: u64,
    answered: u64,
    /// The time of the last check.
    judged: BootTime,
    fence: Option<OwedFence>,
}

/// A session whose lease has run out, and whose fence the guard has not reported yet.
#[derive(Debug)]
struct OwedFence {
    session: SessionId,
    looks: u32,
    next_look: BootTime,
}

impl GuardWatch {
    /// Watches a guard that has just started. It may take half a lease for each answer.
    pub fn new(lease: Duration, now: BootTime) -> Self {
        let (patience, pause) = (lease / 2, lease / 3);
        Self {
            patience,
            pause,
            unconfirmed_since: None,
            calls: VecDeque::new(),
            called: 0,
            answered: 0,
            judged: now,
            fence: None,
        }
    }

    /// Notes a new ping, and returns its number.
    pub fn call(&mut self, now: BootTime) -> u64 {
        self.called += 1;
        self.calls.push_back((self.called, now));
        self.called
    }

    /// Notes the answer to a ping. It also answers all earlier pings, because the guard reads in order.
    pub fn answered(&mut self, number: u64) {
        self.answered = self.answered.max(number);
        while self.calls.front().is_some_and(|(call, _)| *call <= number) {
            self.calls.pop_front();
        }
    }

    /// Notes that the guard has started a run, and restarts its timeouts. On an overloaded machine, the guard may need
    /// a long time for a queue of starts. That is safe, because it checks the kill time before each start.
    pub fn started(&mut self, now: BootTime) {
        self.owe_since(now);
    }

    /// The number of the newest ping.
    pub fn called(&self) -> u64 {
        self.called
    }

    /// Whether the guard has answered a ping with a higher number than `ping`. If so, it has also handled all messages
    /// between the two pings.
    pub fn has_answered_after(&self, call: u64) -> bool {
        self.answered > call
    }

    /// Notes that the guard was sent a new kill time.
    pub fn sent_kill_time(&mut self, now: BootTime) {
        self.unconfirmed_since.get_or_insert(now);
    }

    /// Notes that the guard has confirmed the newest kill time, or that the session needs none any more.
    pub fn settled_kill_time(&mut self) {
        self.unconfirmed_since = None;
    }

    /// The longest time that the guard may take for an answer.
    pub fn patience(&self) -> Duration {
        self.patience
    }

    /// Whether an answer is overdue. The node must then exit, because nothing may be left to fence its children. If the
    /// node itself was paused, the answer may just be unread, so the timeout starts again.
    pub fn is_silent(&mut self, now: BootTime) -> bool {
        let paused = now.since(self.judged) > self.pause;
        self.judged = now;
        if paused {
            self.owe_since(now);
        }
        let oldest = self.calls.front().map(|(_, since)| *since);
        self.unconfirmed_since.into_iter().chain(oldest).any(|since| now.since(since) >= self.patience)
    }

    /// Notes that the lease of a session has run out, and that the guard has not reported its fence yet.
    pub fn expect_fence(&mut self, session: SessionId, now: BootTime) {
        self.fence = Some(OwedFence { session, looks: 0, next_look: now.plus(FENCE_PATIENCE / FENCE_LOOKS) });
    }

    /// Notes that the guard has killed the runs of a session.
    pub fn fenced(&mut self, session: SessionId) {
        self.fence.take_if(|fence| fence.session == session);
    }

    /// When the caller must next call [`Self::fence_is_overdue`].
    pub fn next_look(&self) -> Option<BootTime> {
        self.fence.as_ref().map(|fence| fence.next_look)
    }

    /// Whether the time for the expected report of a fence is over. The caller must have read all events that were
    /// waiting.
    pub fn fence_is_overdue(&mut self, now: BootTime) -> bool {
        let Some(fence) = self.fence.as_mut().filter(|fence| now >= fence.next_look) else { return false };
        fence.looks += 1;
        fence.next_look = now.plus(FENCE_PATIENCE / FENCE_LOOKS);
        fence.looks >= FENCE_LOOKS
    }

    fn owe_since(&mut self, now: BootTime) {
        self.unconfirmed_since = self.unconfirmed_since.map(|_| now);
        self.calls.iter_mut().for_each(|(_, since)| *since = now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_secs(2);

    fn at(ms: u64) -> BootTime {
        BootTime::after_boot(Duration::from_millis(ms))
    }

    /// Checks every 100 ms between `from` and `until`, and returns when the guard was first found silent.
    fn silent(watch: &mut GuardWatch, from: u64, until: u64) -> Option<u64> {
        (from..until).step_by(100).find(|ms| watch.is_silent(at(*ms)))
    }

    #[test]
    fn a_guard_that_owes_the_word_on_a_kill_time_for_half_a_lease_is_silent() {
        let mut watch = GuardWatch::new(LEASE, at(0));
        watch.sent_kill_time(at(100));
        watch.sent_kill_time(at(900));
        assert_eq!(silent(&mut watch, 100, 9_000), Some(1_100));
        watch.settled_kill_time();
        assert_eq!(silent(&mut watch, 1_200, 9_000), None);
    }

    #[test]
    fn a_guard_that_answers_no_call_for_half_a_lease_is_silent_whatever_it_answered_before() {
        let mut watch = GuardWatch::new(LEASE, at(0));
        for ms in [0, 200, 400] {
            watch.call(at(ms));
        }
        watch.answered(2);
        assert_eq!(silent(&mut watch, 500, 9_000), Some(1_400), "the third came at 400 ms");
        watch.answered(3);
        assert_eq!(silent(&mut watch, 1_500, 9_000), None);
    }

    #[test]
    fn what_was_told_between_two_calls_is_heard_once_the_second_is_answered() {
        let mut watch = GuardWatch::new(LEASE, at(0));
        watch.call(at(0));
        let told_after = watch.called();
        watch.call(at(200));
        watch.answered(1);
        assert!(!watch.has_answered_after(told_after));
        watch.answered(2);
        assert!(watch.has_answered_after(told_after));
    }

    #[test]
    fn a_guard_that_is_at_work_on_many_starts_is_not_silent_and_one_that_stops_in_the_midst_of_them_is() {
        let mut watch = GuardWatch::new(LEASE, at(0));
        watch.sent_kill_time(at(0));
        watch.call(at(0));
        for ms in (0..=3_000).step_by(500) {
            assert_eq!(silent(&mut watch, ms, ms + 500), None);
            watch.started(at(ms + 500));
        }
        assert_eq!(silent(&mut watch, 3_500, 9_000), Some(4_500));
    }

    #[test]
    fn a_node_that_did_not_run_does_not_blame_its_guard() {
        let mut watch = GuardWatch::new(LEASE, at(0));
        watch.sent_kill_time(at(100));
        watch.call(at(100));
        assert_eq!(silent(&mut watch, 100, 300), None);
        assert!(!watch.is_silent(at(60_000)), "the word may wait to be read");
        assert_eq!(silent(&mut watch, 60_100, 90_000), Some(61_000));
    }

    #[test]
    fn an_owed_fence_is_overdue_after_the_node_has_run_for_a_tenth_of_a_second() {
        let overdue = |watch: &mut GuardWatch, from, until| (from..until).find(|ms| watch.fence_is_overdue(at(*ms)));
        let mut watch = GuardWatch::new(LEASE, at(0));
        watch.expect_fence(SessionId(2), at(5_000));
        watch.fenced(SessionId(1));
        assert_eq!(overdue(&mut watch, 5_000, 6_000), Some(5_100));
        watch.expect_fence(SessionId(3), at(7_000));
        assert_eq!(overdue(&mut watch, 60_000, 61_000), Some(60_090), "a pause counts as one look");
        watch.fenced(SessionId(3));
        assert_eq!((overdue(&mut watch, 61_000, 62_000), watch.next_look()), (None, None));
    }
}
