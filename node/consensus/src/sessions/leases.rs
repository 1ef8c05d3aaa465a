//! Computes when the leader may end a session. This is pure arithmetic on instants.
//!
//! A node renews its lease with requests called beats. The leader keeps a session for one lease plus [`MARGIN`] from
//! the *arrival* of its newest answered beat. The node counts from when it *sent* that beat, so the lease always ends
//! on the node first. A new leader gives every session a full lease, and so does a leader that was paused.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pando_protocol::ids::{NodeName, SessionId};
use tokio::time::Instant;

/// The leader waits this much longer than a lease before it ends a session, so that the node's children are dead by
/// then. The margin covers a guard that wakes late, and clock rates that differ by 0.1 % over a lease of 20 s. In
/// addition, the guard kills the children 150 ms before the lease ends.
pub const MARGIN: Duration = Duration::from_millis(150);

/// The pause before a failed proposal to end a session is repeated.
const RETRY: Duration = Duration::from_millis(100);

/// Identifies a session.
pub type Key = (NodeName, SessionId);

/// The leases of all sessions during one leadership.
#[derive(Debug)]
pub struct Leases {
    lease: Duration,
    /// When this leadership began.
    began: Instant,
    states: BTreeMap<Key, LeaseState>,
    /// When the newest answered lease renewal (beat) of each session arrived.
    last_beats: BTreeMap<Key, Instant>,
    last_check: Instant,
}

#[derive(Debug)]
enum LeaseState {
    /// The session ends at this time, unless its lease is renewed before.
    Until(Instant),
    /// The lease has run out, and is never renewed again. `again` is `None` while the end of the session is being
    /// proposed. If that has failed, it holds the time of the next attempt.
    Ending { again: Option<Instant> },
}

impl Leases {
    /// Creates the lease table of a node that became the leader at `now`. Every session gets a full lease, because the
    /// previous leader may have just renewed it.
    pub fn take_over(now: Instant, lease: Duration, sessions: impl IntoIterator<Item = Key>) -> Self {
        let until = now + lease + MARGIN;
        let states = sessions.into_iter().map(|key| (key, LeaseState::Until(until))).collect();
        Self { lease, began: now, states, last_beats: BTreeMap::new(), last_check: now }
    }

    /// Checks whether the leader's process was stalled, which shows as more than a fifth of a lease since the last
    /// call. The leader may then have missed requests to renew leases, so all sessions that are not yet ending get a
    /// full lease.
    pub fn detect_pause(&mut self, now: Instant) {
        let paused = now.saturating_duration_since(self.last_check) > self.lease / 5;
        self.last_check = now;
        if paused {
            self.renew_all(now);
        }
    }

    /// Gives a full lease to every session that is not ending.
    pub fn renew_all(&mut self, now: Instant) {
        let full = now + self.lease + MARGIN;
        for state in self.states.values_mut() {
            if let LeaseState::Until(until) = state {
                debug_assert!(*until <= full, "a leader must never shorten a lease");
                *until = full;
            }
        }
    }

    /// The longest time to leave between two calls of [`Self::detect_pause`]. A much longer gap would be mistaken for a
    /// stall of the leader.
    pub fn longest_gap(&self) -> Duration {
        self.lease / 10
    }

    /// Starts the lease of a new session. A known session keeps its lease.
    pub fn granted(&mut self, now: Instant, key: Key) {
        let until = now + self.lease + MARGIN;
        self.states.entry(key).or_insert(LeaseState::Until(until));
    }

    /// Updates the lease table to match `sessions`, the sessions in the replicated state. A session that is missing
    /// from the table gets a full lease, because the notice of its grant may have been lost. A lease whose session is
    /// not in `sessions` is dropped.
    pub fn reconcile(&mut self, now: Instant, sessions: impl IntoIterator<Item = Key>) {
        let sessions: BTreeSet<Key> = sessions.into_iter().collect();
        self.states.retain(|key, _| sessions.contains(key));
        self.last_beats.retain(|key, _| sessions.contains(key));
        for key in sessions {
            self.granted(now, key);
        }
    }

    /// Forgets a session after the state has recorded its end.
    pub fn remove(&mut self, key: &Key) {
        self.states.remove(key);
    }

    /// Whether the leader may renew a session's lease. It may not if the session is unknown or ending.
    ///
    /// Nor may it if `answered_age` exceeds a lease. That is the age of the last renewal whose answer has reached the
    /// node. Without this check, a node whose requests arrive but whose answers are lost would keep its session
    /// forever, although its own lease has run out.
    pub fn may_answer(&self, key: &Key, answered_age: Duration) -> bool {
        matches!(self.states.get(key), Some(LeaseState::Until(_))) && answered_age <= self.lease
    }

    /// Renews a lease, counted from `arrived`, the arrival of the node's request. Call this only after a majority has
    /// confirmed this node's leadership in a check that began after `arrived`.
    pub fn answered(&mut self, key: &Key, arrived: Instant) {
        let renewed = arrived + self.lease + MARGIN;
        if let Some(LeaseState::Until(until)) = self.states.get_mut(key) {
            *until = renewed.max(*until);
            self.last_beats.insert(key.clone(), arrived);
        }
    }

    /// When the node's newest answered request to renew this lease arrived. Unlike the lease, which the leader may
    /// extend by itself, this time advances only while the node is alive.
    pub fn last_beat(&self, key: &Key) -> Option<Instant> {
        self.last_beats.get(key).copied()
    }

    /// The time since each lease was renewed, at the node's request or by the leader itself. Sessions that are ending
    /// are left out.
    pub fn ages(&self, now: Instant) -> BTreeMap<Key, Duration> {
        let full = self.lease + MARGIN;
        let age = |(key, state): (&Key, &LeaseState)| match state {
            LeaseState::Until(until) => Some((key.clone(), full.saturating_sub(until.saturating_duration_since(now)))),
            LeaseState::Ending { .. } => None,
        };
        self.states.iter().filter_map(age).collect()
    }

    /// Returns the sessions whose end must be proposed now, because their lease has run out or an earlier proposal has
    /// failed. It marks them as ending, so their leases are never renewed again.
    pub fn overdue(&mut self, now: Instant) -> Vec<Key> {
        let mut overdue = Vec::new();
        for (key, state) in &mut self.states {
            let (LeaseState::Until(at) | LeaseState::Ending { again: Some(at) }) = state else { continue };
            if *at <= now {
                if matches!(state, LeaseState::Until(_)) {
                    let full = self.lease + MARGIN;
                    debug_assert!(self.began + full <= now, "a new leader must give every session a full lease");
                    debug_assert!(
                        self.last_beats.get(key).is_none_or(|beat| *beat + full <= now),
                        "a session must last for the lease and the margin after its last answered beat"
                    );
                }
                *state = LeaseState::Ending { again: None };
                overdue.push(key.clone());
            }
        }
        overdue
    }

    /// Notes that the proposal to end a session has failed or has an unknown outcome. It is repeated soon.
    pub fn not_ended(&mut self, now: Instant, key: &Key) {
        if let Some(state) = self.states.get_mut(key) {
            *state = LeaseState::Ending { again: Some(now + RETRY) };
        }
    }

    /// When the next lease runs out, or when a failed proposal to end a session must be repeated, whichever comes
    /// first.
    pub fn next_end(&self) -> Option<Instant> {
        let moments = self.states.values().filter_map(|state| match state {
            LeaseState::Until(at) | LeaseState::Ending { again: Some(at) } => Some(*at),
            LeaseState::Ending { again: None } => None,
        });
        moments.min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_secs(2);

    fn key() -> Key {
        ("n1".parse().unwrap(), SessionId(1))
    }

    /// Simulates a leader that runs without a stall for `time` after `from`, by calling `detect_pause` every 100 ms.
    /// Returns the new time.
    fn pass(leases: &mut Leases, from: Instant, time: Duration) -> Instant {
        let mut now = from;
        while now < from + time {
            now += Duration::from_millis(100);
            leases.detect_pause(now);
        }
        now
    }

    #[test]
    fn a_silent_session_is_overdue_once_after_lease_and_margin() {
        let start = Instant::now();
        let mut leases = Leases::take_over(start, LEASE, [key()]);
        let now = pass(&mut leases, start, LEASE);
        assert_eq!(leases.overdue(now), vec![]);
        assert!(leases.may_answer(&key(), Duration::ZERO));
        let now = pass(&mut leases, now, MARGIN);
        assert_eq!(leases.overdue(now), vec![key()]);
        assert!(!leases.may_answer(&key(), Duration::ZERO));
        assert_eq!(leases.overdue(now), vec![]);
    }

    #[test]
    fn an_answer_counts_from_the_arrival_of_its_beat() {
        let start = Instant::now();
        let mut leases = Leases::take_over(start, LEASE, [key()]);
        let now = pass(&mut leases, start, Duration::from_secs(1));
        leases.answered(&key(), start + Duration::from_millis(500));
        let now = pass(&mut leases, now, Duration::from_millis(1_600));
        assert_eq!(leases.overdue(now), vec![], "2.6 s after the start, 2.1 s after the beat");
        let now = pass(&mut leases, now, Duration::from_millis(100));
        assert_eq!(leases.overdue(now), vec![key()]);
    }

    #[test]
    fn a_leader_that_did_not_run_gives_every_session_a_full_lease() {
        let start = Instant::now();
        let mut leases = Leases::take_over(start, LEASE, [key()]);
        let late = start + LEASE + LEASE;
        leases.detect_pause(late);
        assert_eq!(leases.overdue(late), vec![]);
        assert_eq!(leases.last_beat(&key()), None, "a lease that the leader gives is no sign of life");
        let now = pass(&mut leases, late, LEASE + MARGIN);
        assert_eq!(leases.overdue(now), vec![key()]);
    }

    #[test]
    fn a_session_whose_end_may_be_in_the_log_is_never_answered_again_also_after_a_pause() {
        let start = Instant::now();
        let mut leases = Leases::take_over(start, LEASE, [key()]);
        let now = pass(&mut leases, start, LEASE + MARGIN);
        assert_eq!(leases.overdue(now), vec![key()]);
        leases.not_ended(now, &key());
        assert_eq!(leases.overdue(now), vec![], "not in a tight loop");
        let late = now + LEASE;
        leases.detect_pause(late);
        assert!(!leases.may_answer(&key(), Duration::ZERO));
        leases.answered(&key(), late);
        leases.granted(late, key());
        assert!(!leases.may_answer(&key(), Duration::ZERO));
        assert_eq!(leases.overdue(late), vec![key()]);
    }

    #[test]
    fn an_unknown_session_gets_a_lease_and_an_ended_one_is_forgotten() {
        let start = Instant::now();
        let mut leases = Leases::take_over(start, LEASE, []);
        leases.reconcile(start, [key()]);
        assert!(leases.may_answer(&key(), Duration::ZERO));
        assert_eq!(leases.next_end(), Some(start + LEASE + MARGIN));
        leases.reconcile(start, []);
        assert_eq!((leases.may_answer(&key(), Duration::ZERO), leases.next_end()), (false, None));
    }

    #[test]
    fn a_runner_that_gets_no_answers_is_not_answered_so_that_a_one_way_partition_ends_its_session() {
        let leases = Leases::take_over(Instant::now(), LEASE, [key()]);
        assert!(leases.may_answer(&key(), LEASE));
        assert!(!leases.may_answer(&key(), LEASE + Duration::from_millis(1)));
    }
}
