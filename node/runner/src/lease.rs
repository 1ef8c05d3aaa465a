//! Computes how long this node may run children. This is pure arithmetic on the boot clock.
//!
//! The node renews its lease with numbered requests, called beats. It counts the lease from the time at which it *sent*
//! the newest answered beat, or the request for the session. The leader counts from the arrival of that message. So the
//! lease ends here before it ends for the leader, whatever the network does.
//!
//! A beat may count on more than the configured lease only while the log stores that length for the session:
//!
//! ```text
//!   longer    report it ──► the report is applied ──► new beats count on it
//!   shorter   new beats count on it ──► the older, longer renewals run out ──► report it
//! ```

pub mod loss;
mod times;

use std::collections::VecDeque;
use std::time::Duration;

use pando_node_guard::messages::Renewal;
use pando_node_guard::{BootTime, FENCE_MARGIN};
use pando_protocol::session::MAX_STORED_LEASE;
use serde::{Deserialize, Serialize};

pub use self::times::LeaseTimes;

/// The most unanswered requests for a lease renewal (beats) to remember. An answer to an older one would come too late
/// to renew the lease.
const MAX_UNANSWERED_BEATS: usize = 256;
/// The node has a metric for the longest time that its lease went without a renewal. It keeps each peak for this long,
/// so that a scrape once a minute sees every lease that nearly ran out.
const PEAK_AGE_WINDOW: Duration = Duration::from_secs(60);
/// The lease of the only node of a cluster. It outlasts a pause of 20 s, as for the snapshot of a virtual machine, and
/// leaves the node time to connect to itself again. It delays no failover, because no other node could take a child.
const LONE_LEASE: Duration = Duration::from_secs(30);

/// The lease of one session.
///
/// To continue the session in another program, carry this value together with the outbox, because it refers to a report
/// by its number. Nothing else about the lease is needed: the voters repeat their advice on each new stream.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Lease {
    configured: LeaseTimes,
    /// The lease that the leader advises for the size of the cluster.
    advised: Duration,
    /// The lease that this node wants because it expects to be silent.
    extension: Option<Duration>,
    /// Whether the cluster has no other node. The runner sets this before each beat, so a handover need not carry it.
    #[serde(skip)]
    is_alone: bool,
    /// The length that every leader honours.
    stored: Duration,
    /// The number of the report that changes `stored`, and its length, until that report is applied.
    reported: Option<(u64, Duration)>,
    /// The unanswered requests to renew the lease, oldest first.
    sent: VecDeque<Beat>,
    next: u64,
    /// The newest request that the leader has answered. Number 0 stands for the request that opened the session.
    answered: Beat,
    end: BootTime,
    /// The longest time that the lease has recently gone without a renewal, and when that was measured.
    peak_age: (Duration, BootTime),
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Beat {
    number: u64,
    at: BootTime,
    /// The lease that an answer to this beat gives.
    length: Duration,
    /// The time between two beats when this one was sent.
    interval: Duration,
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
    /// session. `stored` is the lease that the grant names, or else zero.
    pub fn granted(configured: LeaseTimes, stored: Duration, asked: BootTime) -> Self {
        let LeaseTimes { beat, lease, .. } = configured.grown_to(stored);
        Self {
            configured,
            advised: stored,
            extension: None,
            is_alone: false,
            stored: stored.max(configured.lease),
            reported: None,
            sent: VecDeque::new(),
            next: 1,
            answered: Beat {
                number: 0,
                at: asked,
                length: lease,
                interval: beat,
            },
            end: asked.plus(lease),
            peak_age: (Duration::ZERO, asked),
        }
    }

    /// Notes the lease that the leader advises.
    pub fn advise(&mut self, length: Duration) {
        self.advised = length;
    }

    /// Asks for at least this length without changing [`Self::times`]. `None` withdraws that wish.
    pub fn extend(&mut self, length: Option<Duration>) {
        self.extension = length.map(|length| length.min(MAX_STORED_LEASE));
    }

    /// Notes whether the cluster has no other node. Like an extension, that does not change [`Self::times`].
    pub fn set_alone(&mut self, is_alone: bool) {
        self.is_alone = is_alone;
    }

    /// The times that the size of the cluster gives. They ignore an extension.
    pub fn times(&self) -> LeaseTimes {
        self.configured.grown_to(self.advised.min(self.stored))
    }

    /// The longest that a renewal may last.
    pub fn length(&self) -> Duration {
        self.stored
    }

    fn wanted(&self) -> Duration {
        let for_size = if self.is_alone {
            self.advised.max(LONE_LEASE)
        } else {
            self.advised
        };
        self.configured
            .grown_to(for_size)
            .lease
            .max(self.extension.unwrap_or_default())
    }

    /// The length to report now, if the stored one should change. Zero stands for the configured lease. Call
    /// [`Self::reported`] after sending it.
    pub fn due_report(&self) -> Option<Duration> {
        let wanted = self.wanted();
        if wanted == self.stored || self.reported.is_some() {
            return None;
        }
        let counts_on_more =
            self.end > self.answered.at.plus(wanted) || self.sent.iter().any(|beat| beat.length > wanted);
        (!counts_on_more).then_some(if wanted == self.configured.lease {
            Duration::ZERO
        } else {
            wanted
        })
    }

    /// Notes the number under which [`Self::due_report`] was sent.
    pub fn reported(&mut self, number: u64) {
        let wanted = self.wanted();
        self.reported = Some((number, wanted));
        if wanted < self.stored {
            self.stored = wanted;
            // A silence that the longer lease allowed is no warning about this one.
            self.peak_age.0 = Duration::ZERO;
        }
    }

    /// Notes that the reports up to this number are applied. Returns whether new beats get a longer lease.
    pub fn applied(&mut self, through: u64) -> bool {
        let Some((_, length)) = self.reported.take_if(|(number, _)| *number <= through) else {
            return false;
        };
        std::mem::replace(&mut self.stored, length) < length
    }

    /// Whether to send a beat now. The runner asks once in each configured interval.
    pub fn is_beat_due(&self, now: BootTime) -> bool {
        // The guard must know of a longer interval before it is used, because `stop_after` lasts at least two beats.
        let interval = self.times().beat.min(self.answered.interval);
        let last = self.sent.back().unwrap_or(&self.answered);
        interval == self.configured.beat
            || last.number == 0
            || now.since(last.at) + self.configured.beat / 2 >= interval
    }

    /// Records that a request to renew the lease (a beat) is sent at `now`, and returns its content.
    pub fn beat(&mut self, now: BootTime) -> SentBeat {
        debug_assert!(
            self.sent.back().is_none_or(|beat| beat.at <= now),
            "the boot clock went back"
        );
        let number = self.next;
        self.next += 1;
        if self.sent.len() == MAX_UNANSWERED_BEATS {
            self.sent.pop_front();
        }
        self.sent.push_back(Beat {
            number,
            at: now,
            length: self.wanted().min(self.stored),
            interval: self.times().beat,
        });
        let answered = self.answered.number;
        let answered_age = self.age(now);
        if answered_age >= self.peak_age.0 || now.since(self.peak_age.1) >= PEAK_AGE_WINDOW {
            self.peak_age = (answered_age, now);
        }
        SentBeat {
            number,
            answered,
            answered_age,
        }
    }

    /// Handles the leader's answer to the renewal request with this number. Returns the end of the lease if the answer
    /// is the newest so far.
    pub fn answered(&mut self, number: u64) -> Option<BootTime> {
        let position = self.sent.iter().position(|beat| beat.number == number)?;
        let beat = self.sent[position];
        self.sent.drain(..=position);
        if beat.at <= self.answered.at {
            return None;
        }
        self.answered = beat;
        self.end = self.end.max(beat.at.plus(beat.length));
        Some(self.end())
    }

    /// How much of the lease is used up: the time since this node sent the newest renewal request that was answered.
    pub fn age(&self, now: BootTime) -> Duration {
        now.since(self.answered.at)
    }

    /// The longest gap between two renewal requests since the newest answered one. The node sends them at a fixed
    /// interval, so a long gap shows that the node itself was paused.
    pub fn longest_pause(&self, now: BootTime) -> Duration {
        let beats = || self.sent.iter().map(|beat| beat.at);
        let pauses = std::iter::once(self.answered.at)
            .chain(beats())
            .zip(beats().chain([now]));
        pauses
            .map(|(before, after)| after.since(before))
            .max()
            .unwrap_or_default()
    }

    /// When the lease ends unless it is renewed.
    pub fn end(&self) -> BootTime {
        self.end
    }

    /// The longest time that the lease has gone without a renewal in the last minute.
    pub fn recent_peak_age(&self) -> Duration {
        self.peak_age.0
    }

    /// Whether the lease has ended.
    pub fn is_over(&self, now: BootTime) -> bool {
        now >= self.end()
    }

    /// What the guard must know about the newest renewal.
    pub fn renewal(&self) -> Renewal {
        Renewal {
            sent: self.answered.at,
            beat: self.answered.interval,
            kill_at: self.kill_at(),
        }
    }

    /// When the guard kills the children of this session, unless the lease is renewed.
    pub fn kill_at(&self) -> BootTime {
        self.end().minus(FENCE_MARGIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMES: LeaseTimes = LeaseTimes {
        beat: Duration::from_millis(200),
        lease: Duration::from_secs(2),
        may_grow: true,
    };
    const LONG: Duration = Duration::from_secs(60);

    fn at(ms: u64) -> BootTime {
        BootTime::after_boot(Duration::from_millis(ms))
    }

    #[test]
    fn a_renewed_lease_counts_from_when_its_beat_was_sent() {
        let mut lease = Lease::granted(TIMES, Duration::ZERO, at(1_000));
        assert_eq!(lease.end(), at(3_000));
        let beat = lease.beat(at(1_200));
        assert_eq!(
            (beat.number, beat.answered, beat.answered_age),
            (1, 0, Duration::from_millis(200))
        );
        assert_eq!(lease.answered(1), Some(at(3_200)), "whenever the answer came");
        assert!(!lease.is_over(at(3_199)) && lease.is_over(at(3_200)));
    }

    #[test]
    fn late_and_repeated_answers_renew_nothing() {
        let mut lease = Lease::granted(TIMES, Duration::ZERO, at(0));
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
        let mut lease = Lease::granted(TIMES, Duration::ZERO, at(0));
        let mut beats = |ms| {
            let beat = lease.beat(at(ms));
            _ = lease.answered(beat.number);
            lease.recent_peak_age().as_millis()
        };
        assert_eq!(
            (beats(200), beats(400), beats(2_100), beats(2_300)),
            (200, 200, 1_700, 1_700)
        );
        assert!((3..=62).all(|second| beats(second * 1_000) == 1_700));
        assert_eq!(beats(63_000), 1_000);
    }

    fn renew(lease: &mut Lease, ms: u64) -> Option<BootTime> {
        let beat = lease.beat(at(ms));
        lease.answered(beat.number)
    }

    #[test]
    fn a_longer_lease_applies_only_once_confirmed_and_is_withdrawn_only_after_its_renewals_have_expired() {
        let mut lease = Lease::granted(TIMES, Duration::ZERO, at(0));
        lease.extend(Some(LONG));
        assert_eq!(lease.due_report(), Some(LONG));
        lease.reported(5);
        let early = lease.beat(at(100));
        assert!(!lease.applied(4) && lease.applied(5));
        assert_eq!(lease.answered(early.number), Some(at(2_100)));
        let long = lease.beat(at(200));
        assert_eq!(lease.times().beat, TIMES.beat);
        lease.extend(None);
        assert_eq!(lease.due_report(), None, "the answer to the long beat may still come");
        assert_eq!(lease.answered(long.number), Some(at(60_200)));
        assert_eq!(
            (renew(&mut lease, 58_000), lease.due_report()),
            (Some(at(60_200)), None)
        );
        assert_eq!(
            (renew(&mut lease, 58_200), lease.due_report()),
            (Some(at(60_200)), Some(Duration::ZERO))
        );
        lease.reported(6);
        lease.extend(Some(LONG));
        assert_eq!(
            renew(&mut lease, 58_400),
            Some(at(60_400)),
            "the leader may have shortened it already"
        );
    }

    #[test]
    fn a_node_with_a_fixed_lease_ignores_a_longer_granted_lease_and_reports_that_it_uses_its_own() {
        let lease = Lease::granted(
            LeaseTimes {
                may_grow: false,
                ..TIMES
            },
            LONG,
            at(0),
        );
        assert_eq!((lease.end(), lease.due_report()), (at(2_000), Some(Duration::ZERO)));
    }
}
