//! Detects a guard that is late or hangs. This is pure arithmetic on the boot clock.
//!
//! Each renewal of the lease gives the guard a new deadline for killing the children (the *kill time*). The guard must
//! confirm each one, and answer each ping. Pings are needed because a node that is cut off gets no renewals.
//!
//! At the last kill time that it has confirmed, the guard must report that it has killed the children (the *fence*). If
//! that report is missing, the node kills them itself. Only a guard that hangs for much longer ends the node.

use std::collections::VecDeque;
use std::time::Duration;

use pando_node_guard::BootTime;
use pando_protocol::ids::SessionId;

/// The node waits this long for the guard's report of a kill, before it kills in the guard's place. This is the longest
/// scheduling delay of the guard that the guarantee against two copies of a child allows for.
const KILL_REPORT_TIMEOUT: Duration = Duration::from_millis(100);
/// A guard hangs for good if it has not answered for a lease and this time. Children that outlive the lease get no
/// restarts meanwhile, so the node then exits and is started again.
const HANGS_AFTER_LEASE: Duration = Duration::from_secs(30);

/// The answers that the node expects from the guard, and since when it has been waiting for them.
#[derive(Debug)]
pub struct GuardWatch {
    lease: Duration,
    /// The time since which the guard has owed a confirmation of a lease renewal.
    unconfirmed_since: Option<BootTime>,
    /// The number and send time of each unanswered ping to the guard, oldest first. The queue stays short, because the
    /// node exits if the guard hangs.
    pings: VecDeque<(u64, BootTime)>,
    last_ping: u64,
    answered: u64,
    /// The time of the last check.
    checked_at: BootTime,
    fence: Option<ExpectedFence>,
}

/// The fence that the guard owes, unless it confirms another renewal first.
#[derive(Debug)]
struct ExpectedFence {
    session: SessionId,
    kill_at: BootTime,
    /// When the node first saw that the kill time had passed. The wait for the report counts from then, because a node
    /// that was paused may not have read it yet.
    noticed: Option<BootTime>,
    /// The last ping before the node ordered the guard to end the session. An answer to a later one proves the kill.
    ended_after: Option<u64>,
}

impl GuardWatch {
    /// Watches a guard that has just started.
    pub fn new(lease: Duration, now: BootTime) -> Self {
        Self {
            lease,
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
        self.fence
            .take_if(|fence| fence.ended_after.is_some_and(|ping| number > ping));
    }

    /// Continues the numbers of the previous program, whose last pings may still be answered.
    pub fn continue_after(&mut self, ping: u64) {
        self.last_ping = ping;
    }

    /// The time at which the guard is expected to fence.
    pub fn kill_time(&self) -> Option<BootTime> {
        self.fence.as_ref().map(|fence| fence.kill_at)
    }

    /// The number of the newest ping.
    pub fn last_ping(&self) -> u64 {
        self.last_ping
    }

    /// Whether the guard has answered a ping with a higher number than `ping`. If so, it has also handled all messages
    /// between the two pings, except for starts.
    pub fn has_answered_after(&self, ping: u64) -> bool {
        self.answered > ping
    }

    /// Notes that a lease renewal was sent to the guard, which must confirm it.
    pub fn sent_kill_time(&mut self, now: BootTime) {
        self.unconfirmed_since.get_or_insert(now);
    }

    /// Notes that the guard has confirmed a kill time.
    pub fn confirmed(&mut self, session: SessionId, kill_at: BootTime) {
        self.unconfirmed_since = None;
        self.expect_fence(session, kill_at);
    }

    /// Expects the guard to fence a session at this time.
    pub fn expect_fence(&mut self, session: SessionId, kill_at: BootTime) {
        self.fence = Some(ExpectedFence {
            session,
            kill_at,
            noticed: None,
            ended_after: None,
        });
    }

    /// Notes that the node has ordered the guard to end the current session.
    pub fn session_ended(&mut self) {
        self.unconfirmed_since = None;
        self.fence
            .iter_mut()
            .for_each(|fence| fence.ended_after = Some(self.last_ping));
    }

    /// Notes that the guard has killed the runs of a session.
    pub fn fenced(&mut self, session: SessionId) {
        self.fence.take_if(|fence| fence.session == session);
    }

    /// Allows for a pause of the node itself, after which the guard's answers may just be unread. Call this whenever
    /// the main loop wakes up.
    pub fn note_time(&mut self, now: BootTime) {
        if now.since(std::mem::replace(&mut self.checked_at, now)) > self.lease / 3 {
            self.unconfirmed_since = self.unconfirmed_since.map(|_| now);
            self.pings.iter_mut().for_each(|(_, since)| *since = now);
        }
    }

    /// Whether the guard has owed an answer for half a lease.
    pub fn is_late(&self, now: BootTime) -> bool {
        self.silence(now) >= self.lease / 2
    }

    /// How long the node waits for the guard's report of a kill. It does not wait for a guard that is late already.
    pub fn kill_report_timeout(&self, now: BootTime) -> Duration {
        if self.is_late(now) {
            Duration::ZERO
        } else {
            KILL_REPORT_TIMEOUT
        }
    }

    /// For how long the guard has owed an answer, if that shows that it hangs for good.
    pub fn hangs(&self, now: BootTime) -> Option<Duration> {
        let limit = self.lease + HANGS_AFTER_LEASE;
        (self.silence(now) >= limit).then_some(limit)
    }

    fn silence(&self, now: BootTime) -> Duration {
        let oldest = self.pings.front().map(|(_, since)| *since);
        self.unconfirmed_since
            .into_iter()
            .chain(oldest)
            .min()
            .map_or(Duration::ZERO, |since| now.since(since))
    }

    /// When the node must next call [`Self::missed_fence`].
    pub fn next_check(&self) -> Option<BootTime> {
        self.fence
            .as_ref()
            .map(|fence| fence.noticed.map_or(fence.kill_at, |at| at.plus(KILL_REPORT_TIMEOUT)))
    }

    /// The session that the guard has failed to fence in time, if any. It is returned only once. Call this only after
    /// reading all waiting events, because the guard's report may be among them.
    pub fn missed_fence(&mut self, now: BootTime) -> Option<SessionId> {
        let timeout = self.kill_report_timeout(now);
        let fence = self.fence.as_mut().filter(|fence| now >= fence.kill_at)?;
        let waited = now.since(*fence.noticed.get_or_insert(now));
        self.fence.take_if(|_| waited >= timeout).map(|fence| fence.session)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_secs(2);
    const SESSION: SessionId = SessionId(2);

    fn at(ms: u64) -> BootTime {
        BootTime::after_boot(Duration::from_millis(ms))
    }

    /// Looks at the guard every 100 ms from `from` on, and returns when `is_so` first holds.
    fn first(watch: &mut GuardWatch, from: u64, is_so: fn(&mut GuardWatch, BootTime) -> bool) -> Option<u64> {
        (from..from + 40_000).step_by(100).find(|ms| {
            watch.note_time(at(*ms));
            is_so(watch, at(*ms))
        })
    }

    fn late(watch: &mut GuardWatch, from: u64) -> Option<u64> {
        first(watch, from, |watch, now| watch.is_late(now))
    }

    fn missed(watch: &mut GuardWatch, from: u64) -> Option<u64> {
        first(watch, from, |watch, now| watch.missed_fence(now).is_some())
    }

    #[test]
    fn a_guard_that_does_not_confirm_a_renewal_counts_as_late_after_half_a_lease_and_as_hung_after_a_lease_plus_30_s() {
        let mut watch = GuardWatch::new(LEASE, at(0));
        watch.sent_kill_time(at(100));
        watch.sent_kill_time(at(900));
        assert_eq!(late(&mut watch, 100), Some(1_100));
        assert_eq!(
            first(&mut watch, 1_200, |watch, now| watch.hangs(now).is_some()),
            Some(32_100)
        );
        watch.confirmed(SESSION, at(34_000));
        assert_eq!(late(&mut watch, 32_200), None);
    }

    #[test]
    fn a_guard_counts_as_late_once_any_ping_is_unanswered_for_half_a_lease() {
        let mut watch = GuardWatch::new(LEASE, at(0));
        for ms in [0, 200, 400] {
            watch.ping(at(ms));
        }
        watch.answered(2);
        assert_eq!(late(&mut watch, 500), Some(1_400), "the third came at 400 ms");
        watch.answered(3);
        assert_eq!(late(&mut watch, 1_500), None);
    }

    #[test]
    fn a_node_that_did_not_run_does_not_blame_its_guard() {
        let mut watch = GuardWatch::new(LEASE, at(0));
        watch.sent_kill_time(at(100));
        watch.ping(at(100));
        assert_eq!(late(&mut watch, 60_000), Some(61_000));
    }

    #[test]
    fn the_guard_has_100_ms_after_the_kill_time_to_report_that_it_has_fenced() {
        let mut watch = GuardWatch::new(LEASE, at(0));
        watch.confirmed(SESSION, at(5_000));
        watch.fenced(SessionId(1));
        assert_eq!(missed(&mut watch, 0), Some(5_100));
        watch.confirmed(SESSION, at(7_000));
        assert_eq!(
            missed(&mut watch, 60_000),
            Some(60_100),
            "the report may wait to be read"
        );
        assert_eq!(watch.next_check(), None);
    }

    #[test]
    fn a_guard_that_is_already_late_must_have_fenced_by_the_kill_time_without_a_grace_period() {
        let mut watch = GuardWatch::new(LEASE, at(0));
        watch.confirmed(SESSION, at(1_800));
        watch.ping(at(0));
        assert_eq!(missed(&mut watch, 0), Some(1_800));
    }

    #[test]
    fn the_node_stops_expecting_a_fence_once_the_guard_answers_a_ping_sent_after_the_session_ended() {
        let mut watch = GuardWatch::new(LEASE, at(0));
        watch.confirmed(SESSION, at(1_800));
        watch.ping(at(0));
        watch.session_ended();
        watch.ping(at(200));
        watch.answered(1);
        assert!(!watch.has_answered_after(1) && watch.next_check().is_some());
        watch.answered(2);
        assert!(watch.has_answered_after(1) && watch.next_check().is_none());
    }
}
