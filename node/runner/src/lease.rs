//! Computes how long this node may run children. This is pure arithmetic on the boot clock.
//!
//! The node renews its lease with numbered requests, called beats. It counts the lease from the time at which it *sent*
//! the newest answered beat, or the request for the session. The leader counts from the arrival of that message. So the
//! lease ends here before it ends for the leader, whatever the network does.

pub mod loss;

use std::collections::VecDeque;
use std::time::Duration;

use pando_node_guard::{BootTime, FENCE_MARGIN};

/// The most unanswered requests for a lease renewal (beats) to remember. An answer to an older one would come too late
/// to renew the lease.
const MAX_UNANSWERED_BEATS: usize = 256;
/// The node has a metric for the longest time that its lease went without a renewal. It keeps each peak for this long,
/// so that a scrape once a minute sees every lease that nearly ran out.
const PEAK_AGE_WINDOW: Duration = Duration::from_secs(60);

/// The lease of one session.
#[derive(Debug)]
pub struct Lease {
    length: Duration,
    /// The number and send time of each unanswered request to renew the lease, oldest first.
    sent: VecDeque<(u64, BootTime)>,
    next: u64,
    /// The number and send time of the newest renewal request that the leader has answered. Number 0 stands for the
    /// request that opened the session.
    answered: (u64, BootTime),
    /// The longest time that the lease has recently gone without a renewal, and when that was measured.
    peak_age: (Duration, BootTime),
}

/// The content of a beat, which is a request to renew the lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SentBeat {
    /// The number of this beat.
    pub number: u64,
    /// The number of the newest answered beat.
    pub answered: u64,
    /// The time since this node sent the newest renewal request that the leader has answered.
    pub answered_age: Duration,
}

impl Lease {
    /// Creates the lease of a new session. It counts from `asked`, when the node first sent its request for the
    /// session.
    pub fn granted(length: Duration, asked: BootTime) -> Self {
        let peak_age = (Duration::ZERO, asked);
        Self { length, sent: VecDeque::new(), next: 1, answered: (0, asked), peak_age }
    }

    /// Records that a request to renew the lease (a beat) is sent at `now`, and returns its content.
    pub fn beat(&mut self, now: BootTime) -> SentBeat {
        debug_assert!(self.sent.back().is_none_or(|(_, sent)| *sent <= now), "the boot clock went back");
        let number = self.next;
        self.next += 1;
        if self.sent.len() == MAX_UNANSWERED_BEATS {
            self.sent.pop_front();
        }
        self.sent.push_back((number, now));
        let answered = self.answered.0;
        let answered_age = self.age(now);
        if answered_age >= self.peak_age.0 || now.since(self.peak_age.1) >= PEAK_AGE_WINDOW {
            self.peak_age = (answered_age, now);
        }
        SentBeat { number, answered, answered_age }
    }

    /// Handles the leader's answer to the renewal request with this number. Returns the new end of the lease if the
    /// answer has extended it.
    pub fn answered(&mut self, number: u64) -> Option<BootTime> {
        let position = self.sent.iter().position(|(sent, _)| *sent == number)?;
        let (_, sent) = self.sent[position];
        self.sent.drain(..=position);
        if sent <= self.answered.1 {
            return None;
        }
        self.answered = (number, sent);
        Some(self.end())
    }

    /// How much of the lease is used up: the time since this node sent the newest renewal request that was answered.
    pub fn age(&self, now: BootTime) -> Duration {
        now.since(self.answered.1)
    }

    /// The longest gap between two renewal requests since the newest answered one. The node sends them at a fixed
    /// interval, so a long gap shows that the node itself was paused.
    pub fn longest_pause(&self, now: BootTime) -> Duration {
        let beats = || self.sent.iter().map(|(_, at)| *at);
        let pauses = std::iter::once(self.answered.1).chain(beats()).zip(beats().chain([now]));
        pauses.map(|(before, after)| after.since(before)).max().unwrap_or_default()
    }

    /// When the lease ends unless it is renewed.
    pub fn end(&self) -> BootTime {
        self.answered.1.plus(self.length)
    }

    /// The longest time that the lease has gone without a renewal in the last minute.
    pub fn recent_peak_age(&self) -> Duration {
        self.peak_age.0
    }

    /// Whether the lease has ended.
    pub fn is_over(&self, now: BootTime) -> bool {
        now >= self.end()
    }

    /// When the guard kills the children of this session, unless the lease is renewed.
    pub fn kill_at(&self) -> BootTime {
        self.end().minus(FENCE_MARGIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_secs(2);

    fn at(ms: u64) -> BootTime {
        BootTime::after_boot(Duration::from_millis(ms))
    }

    #[test]
    fn an_answer_renews_from_when_its_beat_was_sent() {
        let mut lease = Lease::granted(LEASE, at(1_000));
        assert_eq!(lease.end(), at(3_000));
        let beat = lease.beat(at(1_200));
        assert_eq!((beat.number, beat.answered, beat.answered_age), (1, 0, Duration::from_millis(200)));
        assert_eq!(lease.answered(1), Some(at(3_200)), "whenever the answer came");
        assert!(!lease.is_over(at(3_199)) && lease.is_over(at(3_200)));
    }

    #[test]
    fn late_and_repeated_answers_renew_nothing() {
        let mut lease = Lease::granted(LEASE, at(0));
        lease.beat(at(100));
        lease.beat(at(300));
        assert_eq!(lease.answered(2), Some(at(2_300)));
        assert_eq!(lease.answered(1), None);
        assert_eq!(lease.answered(2), None);
        assert_eq!(lease.answered(9), None);
        assert_eq!(lease.end(), at(2_300));
    }

    #[test]
    fn a_lease_that_nearly_ran_out_is_reported_for_a_minute() {
        let mut lease = Lease::granted(LEASE, at(0));
        let mut beats = |ms| {
            let beat = lease.beat(at(ms));
            _ = lease.answered(beat.number);
            lease.recent_peak_age().as_millis()
        };
        assert_eq!((beats(200), beats(400), beats(2_100), beats(2_300)), (200, 200, 1_700, 1_700));
        assert!((3..=62).all(|second| beats(second * 1_000) == 1_700));
        assert_eq!(beats(63_000), 1_000);
    }
}
