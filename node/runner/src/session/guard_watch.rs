//! Detects a guard that hangs. This is pure arithmetic on the boot clock.
//!
//! Each renewal of the lease gives the guard a new deadline for killing the children (the *kill time*). The guard must
//! confirm each one, and answer each ping. Pings are needed because a node that is cut off gets no renewals, and
//! depends on its guard most at that time.
//!
//! The guard handles messages in order, so a long queue of starts can delay its answer to a ping. Each report of a
//! start therefore counts as a sign of life.
//!
//! A node that was paused may find its lease over before it has read the guard's report that it killed the children
//! (the *fence*). That report must still arrive, and has a much shorter timeout than other answers.

use std::collections::VecDeque;
use std::time::Duration;

use pando_node_guard::BootTime;
use pando_protocol::ids::SessionId;

use crate::lease::FENCE_REPORT_TIMEOUT;

/// After a lease has run out, the node checks this many times within [`FENCE_REPORT_TIMEOUT`] for the guard's report
/// that it killed the children. It counts checks instead of time, so that a pause of the node itself uses up only one
/// check and does not make the guard look hung.
const FENCE_CHECKS: u32 = 10;

/// The answers that the node expects from the guard, and since when it has been waiting for them.
#[derive(Debug)]
pub struct GuardWatch {
    /// The longest time that the guard may take for an answer.
    timeout: Duration,
    /// The node checks regularly whether the guard is overdue with an answer. If two such checks are further apart than
    /// this, the node itself was paused, and the delay is not blamed on the guard.
    pause: Duration,
    /// The time since which the guard has owed a confirmation of a lease renewal.
    unconfirmed_since: Option<BootTime>,
    /// The number and send time of each unanswered ping to the guard, oldest first. The queue stays short, because the
    /// node exits if a ping times out.
    pings: VecDeque<(u64, BootTime)>,
    last_ping: u64,
    answered: u64,
    /// The time of the last check.
    checked_at: BootTime,
    fence: Option<ExpectedFence>,
}

/// A session whose lease has run out, while the guard has not yet reported that it killed the session's children.
#[derive(Debug)]
struct ExpectedFence {
    session: SessionId,
    checks: u32,
    next_check: BootTime,
}

impl GuardWatch {
    /// Watches a guard that has just started. It may take half a lease for each answer.
    pub fn new(lease: Duration, now: BootTime) -> Self {
        let timeout = lease / 2;
        let pause = lease / 3;
        Self {
            timeout,
            pause,
            unconfirmed_since: None,
            pings: VecDeque::new(),
            last_ping: 0,
            answered: 0,
            checked_at: now,
            fence: None,
        }
    }

    /// Notes a new ping, and returns its number.
    pub fn ping(&mut self, now: BootTime) -> u64 {
        self.last_ping += 1;
        self.pings.push_back((self.last_ping, now));
        self.last_ping
    }

    /// Notes the answer to a ping. It also answers all earlier pings, because the guard reads in order.
    pub fn answered(&mut self, number: u64) {
        self.answered = self.answered.max(number);
        while self.pings.front().is_some_and(|(ping, _)| *ping <= number) {
            self.pings.pop_front();
        }
    }

    /// Notes that the guard has started a run, which shows that it is not hung, and restarts the timeouts for its
    /// answers. On an overloaded machine, many queued starts can thus postpone the timeouts for a long time. That is
    /// safe, because the guard checks before each start whether the lease has run out.
    pub fn started(&mut self, now: BootTime) {
        self.restart_timeouts(now);
    }

    /// The number of the newest ping.
    pub fn last_ping(&self) -> u64 {
        self.last_ping
    }

    /// Whether the guard has answered a ping with a higher number than `ping`. If so, it has also handled all messages
    /// between the two pings.
    pub fn has_answered_after(&self, ping: u64) -> bool {
        self.answered > ping
    }

    /// Notes that a lease renewal was sent to the guard, which must confirm it within the timeout.
    pub fn sent_kill_time(&mut self, now: BootTime) {
        self.unconfirmed_since.get_or_insert(now);
    }

    /// Stops waiting for the guard to confirm a lease renewal, because it has done so or the session is over.
    pub fn settled_kill_time(&mut self) {
        self.unconfirmed_since = None;
    }

    /// The longest time that the guard may take for an answer.
    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Whether the guard is overdue with an answer. The node must then exit, because a hung guard would not kill the
    /// children when the lease runs out. If the node itself was paused, the answer may just be unread, so the timeout
    /// starts again.
    pub fn is_silent(&mut self, now: BootTime) -> bool {
        let paused = now.since(self.checked_at) > self.pause;
        self.checked_at = now;
        if paused {
            self.restart_timeouts(now);
        }
        let oldest = self.pings.front().map(|(_, since)| *since);
        self.unconfirmed_since.into_iter().chain(oldest).any(|since| now.since(since) >= self.timeout)
    }

    /// Notes that the lease of a session has run out, and begins to wait for the guard's report that it killed the
    /// session's children.
    pub fn expect_fence(&mut self, session: SessionId, now: BootTime) {
        self.fence =
            Some(ExpectedFence { session, checks: 0, next_check: now.plus(FENCE_REPORT_TIMEOUT / FENCE_CHECKS) });
    }

    /// Notes that the guard has killed the runs of a session.
    pub fn fenced(&mut self, session: SessionId) {
        self.fence.take_if(|fence| fence.session == session);
    }

    /// When the node must next check for the guard's report that it killed the children of an expired lease. Returns
    /// `None` if no such report is expected.
    pub fn next_check(&self) -> Option<BootTime> {
        self.fence.as_ref().map(|fence| fence.next_check)
    }

    /// Whether the guard is overdue with its report that it killed the children of an expired lease. Call this only
    /// after reading all waiting events, because the report may be among them.
    pub fn fence_is_overdue(&mut self, now: BootTime) -> bool {
        let Some(fence) = self.fence.as_mut().filter(|fence| now >= fence.next_check) else { return false };
        fence.checks += 1;
        fence.next_check = now.plus(FENCE_REPORT_TIMEOUT / FENCE_CHECKS);
        fence.checks >= FENCE_CHECKS
    }

    fn restart_timeouts(&mut self, now: BootTime) {
        self.unconfirmed_since = self.unconfirmed_since.map(|_| now);
        self.pings.iter_mut().for_each(|(_, since)| *since = now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_secs(2);

    fn at(ms: u64) -> BootTime {
        BootTime::after_boot(Duration::from_millis(ms))
    }

    /// Checks the guard every 100 ms between `from` and `until`, and returns when its answer was first overdue.
    fn silent(watch: &mut GuardWatch, from: u64, until: u64) -> Option<u64> {
        (from..until).step_by(100).find(|ms| watch.is_silent(at(*ms)))
    }

    #[test]
    fn a_guard_that_confirms_no_kill_time_for_half_a_lease_is_silent() {
        let mut watch = GuardWatch::new(LEASE, at(0));
        watch.sent_kill_time(at(100));
        watch.sent_kill_time(at(900));
        assert_eq!(silent(&mut watch, 100, 9_000), Some(1_100));
        watch.settled_kill_time();
        assert_eq!(silent(&mut watch, 1_200, 9_000), None);
    }

    #[test]
    fn a_guard_that_answers_no_ping_for_half_a_lease_is_silent_whatever_it_answered_before() {
        let mut watch = GuardWatch::new(LEASE, at(0));
        for ms in [0, 200, 400] {
            watch.ping(at(ms));
        }
        watch.answered(2);
        assert_eq!(silent(&mut watch, 500, 9_000), Some(1_400), "the third came at 400 ms");
        watch.answered(3);
        assert_eq!(silent(&mut watch, 1_500, 9_000), None);
    }

    #[test]
    fn messages_between_two_pings_count_as_handled_once_the_second_is_answered() {
        let mut watch = GuardWatch::new(LEASE, at(0));
        watch.ping(at(0));
        let last_ping = watch.last_ping();
        watch.ping(at(200));
        watch.answered(1);
        assert!(!watch.has_answered_after(last_ping));
        watch.answered(2);
        assert!(watch.has_answered_after(last_ping));
    }

    #[test]
    fn a_guard_that_is_at_work_on_many_starts_is_not_silent_and_one_that_stops_in_the_midst_of_them_is() {
        let mut watch = GuardWatch::new(LEASE, at(0));
        watch.sent_kill_time(at(0));
        watch.ping(at(0));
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
        watch.ping(at(100));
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
        assert_eq!((overdue(&mut watch, 61_000, 62_000), watch.next_check()), (None, None));
    }
}
