//! Computes when the leader may end a session. This is pure arithmetic on instants.
//!
//! A node renews its lease with requests called beats. The leader keeps a session for one lease plus [`MARGIN`] from
//! the *arrival* of its newest answered beat. The node counts from when it *sent* that beat, so the lease always ends
//! on the node first. A new leader gives every session a full lease, and so does a leader that was paused.
//!
//! The lease of a session is the configured one, or the one that the log stores for it if that is longer.

use std::collections::BTreeMap;
use std::time::Duration;

use pando_protocol::ids::{NodeName, SessionId};
use tokio::time::Instant;

/// The leader waits this much longer than a lease before it ends a session, so that the node's children are dead by
/// then. The margin covers a guard that wakes late, and clock rates that differ by 0.1 % over a lease of 20 s. In
/// addition, the guard kills the children 150 ms before the lease ends.
pub const MARGIN: Duration = Duration::from_millis(150);

/// The longest lease whose drift [`MARGIN`] covers. Beyond that, the margin grows by 0.2 % of the rest.
const COVERED_LEASE: Duration = Duration::from_secs(20);

/// A node is late if it has been silent for the cluster's lease divided by this number. It has then missed two beats.
pub const LATE_SHARE: u32 = 4;

/// The pause before a failed proposal to end a session is repeated.
const RETRY: Duration = Duration::from_millis(100);

/// Identifies a session.
pub type Key = (NodeName, SessionId);

/// The leases of all sessions during one leadership.
#[derive(Debug)]
pub struct Leases {
    /// The configured lease.
    lease: Duration,
    /// When this leadership began.
    began: Instant,
    states: BTreeMap<Key, LeaseState>,
    /// When the newest answered lease renewal (beat) of each session arrived.
    last_beats: BTreeMap<Key, Instant>,
    last_check: Instant,
}

#[derive(Debug)]
struct LeaseState {
    length: Duration,
    /// The lease counts from this time. It is never before the arrival of the newest answered beat.
    renewed: Instant,
    stage: Stage,
}

#[derive(Debug, PartialEq, Eq)]
enum Stage {
    Held,
    /// The lease has run out, and is never renewed again. `again` is `None` while the end of the session is being
    /// proposed. If that has failed, it holds the time of the next attempt.
    Ending {
        again: Option<Instant>,
    },
}

impl LeaseState {
    /// When the end of the session must be proposed.
    fn due(&self) -> Option<Instant> {
        match self.stage {
            Stage::Held => Some(self.renewed + self.length + MARGIN + self.length.saturating_sub(COVERED_LEASE) / 500),
            Stage::Ending { again } => again,
        }
    }
}

impl Leases {
    /// Creates the lease table of a node that became the leader at `now`, from the sessions and their stored leases.
    /// Every session gets a full lease, because the previous leader may have just renewed it.
    pub fn take_over(now: Instant, lease: Duration, sessions: impl IntoIterator<Item = (Key, Duration)>) -> Self {
        let mut leases = Self {
            lease,
            began: now,
            states: BTreeMap::new(),
            last_beats: BTreeMap::new(),
            last_check: now,
        };
        leases.reconcile(now, sessions);
        leases
    }

    /// Checks whether the leader's process was stalled, which shows as a gap since the last call. The leader may then
    /// have missed beats, so a session gets a full lease if the gap exceeds a fifth of that lease.
    pub fn detect_pause(&mut self, now: Instant) {
        let pause = now.saturating_duration_since(std::mem::replace(&mut self.last_check, now));
        if pause > self.lease / 5 {
            self.states
                .values_mut()
                .filter(|state| pause > state.length / 5)
                .for_each(|state| state.renewed = now);
        }
    }

    /// Gives a full lease to every session that is not ending.
    pub fn renew_all(&mut self, now: Instant) {
        for state in self.states.values_mut() {
            debug_assert!(state.renewed <= now, "a leader must never shorten a lease");
            state.renewed = now;
        }
    }

    /// The longest time to leave between two calls of [`Self::detect_pause`]. A much longer gap would be mistaken for a
    /// stall of the leader.
    pub fn longest_gap(&self) -> Duration {
        self.lease / 10
    }

    /// Starts the lease of a new session, or follows a change of the `stored` lease. Read the state before `now`.
    pub fn follow(&mut self, now: Instant, key: Key, stored: Duration) {
        let length = self.lease.max(stored);
        let state = self.states.entry(key).or_insert(LeaseState {
            length,
            renewed: now,
            stage: Stage::Held,
        });
        // A node reports a shorter lease only if its own ends within that time. The report was sent before now.
        if state.stage == Stage::Held && length < std::mem::replace(&mut state.length, length) {
            state.renewed = now;
        }
    }

    /// Updates the lease table to match `sessions`, the sessions in the replicated state. A session that is missing
    /// from the table gets a full lease, because the notice of its grant may have been lost. A lease whose session is
    /// not in `sessions` is dropped.
    pub fn reconcile(&mut self, now: Instant, sessions: impl IntoIterator<Item = (Key, Duration)>) {
        let sessions: BTreeMap<Key, Duration> = sessions.into_iter().collect();
        self.states.retain(|key, _| sessions.contains_key(key));
        self.last_beats.retain(|key, _| sessions.contains_key(key));
        for (key, stored) in sessions {
            self.follow(now, key, stored);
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
        self.states
            .get(key)
            .is_some_and(|state| state.stage == Stage::Held && answered_age <= state.length)
    }

    /// Renews a lease, counted from `arrived`, the arrival of the node's request. Call this only after a majority has
    /// confirmed this node's leadership in a check that began after `arrived`.
    pub fn answered(&mut self, key: &Key, arrived: Instant) {
        if let Some(state) = self.states.get_mut(key).filter(|state| state.stage == Stage::Held) {
            state.renewed = state.renewed.max(arrived);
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
        let held = self.states.iter().filter(|(_, state)| state.stage == Stage::Held);
        held.map(|(key, state)| (key.clone(), now.saturating_duration_since(state.renewed)))
            .collect()
    }

    /// Whether a session with a long lease has been silent for more than `limit`. It is `None` if this leader cannot
    /// tell yet, because only its own renewal is that recent.
    pub fn is_late(&self, now: Instant, key: &Key, limit: Duration) -> Option<bool> {
        if self.last_beat(key).is_some_and(|beat| now <= beat + limit) {
            return Some(false);
        }
        let state = self.states.get(key)?;
        (state.length > self.lease && now > state.renewed + limit).then_some(true)
    }

    /// Returns the sessions whose end must be proposed now, each with the length of its lease. That lease has run out,
    /// or an earlier proposal has failed. It marks them as ending, so their leases are never renewed again.
    pub fn overdue(&mut self, now: Instant) -> Vec<(Key, Duration)> {
        let mut overdue = Vec::new();
        for (key, state) in self
            .states
            .iter_mut()
            .filter(|(_, state)| state.due().is_some_and(|at| at <= now))
        {
            let full = state.length + MARGIN;
            debug_assert!(
                self.began + full <= now,
                "a new leader must give every session a full lease"
            );
            debug_assert!(
                self.last_beats.get(key).is_none_or(|beat| *beat + full <= now),
                "a session must last for the lease and the margin after its last answered beat"
            );
            state.stage = Stage::Ending { again: None };
            overdue.push((key.clone(), state.length));
        }
        overdue
    }

    /// Notes that the proposal to end a session has failed or has an unknown outcome. It is repeated soon.
    pub fn not_ended(&mut self, now: Instant, key: &Key) {
        if let Some(state) = self.states.get_mut(key).filter(|state| state.stage != Stage::Held) {
            state.stage = Stage::Ending {
                again: Some(now + RETRY),
            };
        }
    }

    /// When to call [`Self::overdue`] next. Nodes that fail together have sent their last beats at different times. So a
    /// long lease waits for the others that end within `together` after it. The configured lease never waits.
    pub fn next_end(&self, together: Duration) -> Option<Instant> {
        let ends = |is_long: bool| {
            self.states
                .values()
                .filter(move |state| (state.length > self.lease) == is_long)
                .filter_map(LeaseState::due)
        };
        let long = ends(true)
            .min()
            .and_then(|first| ends(true).filter(|end| *end <= first + together).max());
        ends(false).chain(long).min()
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
        let mut leases = Leases::take_over(start, LEASE, [(key(), LEASE)]);
        let now = pass(&mut leases, start, LEASE);
        assert_eq!(leases.overdue(now), vec![]);
        assert!(leases.may_answer(&key(), Duration::ZERO));
        let now = pass(&mut leases, now, MARGIN);
        assert_eq!(leases.overdue(now), vec![(key(), LEASE)]);
        assert!(!leases.may_answer(&key(), Duration::ZERO));
        assert_eq!(leases.overdue(now), vec![]);
    }

    #[test]
    fn the_leader_counts_a_lease_from_the_arrival_of_the_answered_beat() {
        let start = Instant::now();
        let mut leases = Leases::take_over(start, LEASE, [(key(), LEASE)]);
        let now = pass(&mut leases, start, Duration::from_secs(1));
        leases.answered(&key(), start + Duration::from_millis(500));
        let now = pass(&mut leases, now, Duration::from_millis(1_600));
        assert_eq!(
            leases.overdue(now),
            vec![],
            "2.6 s after the start, 2.1 s after the beat"
        );
        let now = pass(&mut leases, now, Duration::from_millis(100));
        assert_eq!(leases.overdue(now), vec![(key(), LEASE)]);
    }

    #[test]
    fn a_leader_that_did_not_run_gives_every_session_a_full_lease() {
        let start = Instant::now();
        let mut leases = Leases::take_over(start, LEASE, [(key(), LEASE)]);
        let late = start + LEASE + LEASE;
        leases.detect_pause(late);
        assert_eq!(leases.overdue(late), vec![]);
        assert_eq!(
            leases.last_beat(&key()),
            None,
            "a lease that the leader gives is no sign of life"
        );
        let now = pass(&mut leases, late, LEASE + MARGIN);
        assert_eq!(leases.overdue(now), vec![(key(), LEASE)]);
    }

    #[test]
    fn beats_are_never_answered_again_once_the_end_of_their_session_may_be_in_the_log() {
        let start = Instant::now();
        let mut leases = Leases::take_over(start, LEASE, [(key(), LEASE)]);
        let now = pass(&mut leases, start, LEASE + MARGIN);
        assert_eq!(leases.overdue(now), vec![(key(), LEASE)]);
        leases.not_ended(now, &key());
        assert_eq!(leases.overdue(now), vec![], "not in a tight loop");
        let late = now + LEASE;
        leases.detect_pause(late);
        assert!(!leases.may_answer(&key(), Duration::ZERO));
        leases.answered(&key(), late);
        leases.follow(late, key(), LEASE * 9);
        assert!(!leases.may_answer(&key(), Duration::ZERO));
        assert_eq!(leases.overdue(late), vec![(key(), LEASE)]);
    }

    #[test]
    fn an_unknown_session_gets_a_lease_and_an_ended_one_is_forgotten() {
        let start = Instant::now();
        let mut leases = Leases::take_over(start, LEASE, []);
        leases.reconcile(start, [(key(), LEASE)]);
        assert!(leases.may_answer(&key(), Duration::ZERO));
        assert_eq!(leases.next_end(LEASE), Some(start + LEASE + MARGIN));
        leases.reconcile(start, []);
        assert_eq!(
            (leases.may_answer(&key(), Duration::ZERO), leases.next_end(LEASE)),
            (false, None)
        );
    }

    #[test]
    fn the_leader_stops_renewing_the_lease_of_a_runner_that_has_received_no_answer_for_a_whole_lease() {
        let leases = Leases::take_over(Instant::now(), LEASE, [(key(), LEASE)]);
        assert!(leases.may_answer(&key(), LEASE));
        assert!(!leases.may_answer(&key(), LEASE + Duration::from_millis(1)));
    }

    #[test]
    fn a_new_leader_honours_a_stored_lease_and_counts_a_shortened_lease_from_when_it_was_reported() {
        let start = Instant::now();
        let long = LEASE * 30;
        let mut leases = Leases::take_over(start, LEASE, [(key(), long)]);
        assert_eq!(leases.is_late(start, &key(), LEASE), None);
        let now = pass(&mut leases, start, long + MARGIN);
        assert_eq!(leases.overdue(now), vec![], "the margin grows with the drift");
        assert!(leases.may_answer(&key(), long));
        assert_eq!(leases.is_late(now, &key(), LEASE), Some(true));
        leases.answered(&key(), now);
        assert_eq!(leases.is_late(now, &key(), LEASE), Some(false));
        leases.follow(now + LEASE, key(), Duration::ZERO);
        assert_eq!(leases.next_end(LEASE), Some(now + LEASE * 2 + MARGIN));
    }

    #[test]
    fn long_leases_that_expire_close_together_end_in_one_batch() {
        for (stored, ended) in [(Duration::ZERO, 1), (LEASE * 5, 2)] {
            let start = Instant::now();
            let mut leases = Leases::take_over(start, LEASE, []);
            for ms in [0, 900, 1_100] {
                leases.follow(start + Duration::from_millis(ms), (key().0, SessionId(ms)), stored);
            }
            assert_eq!(leases.overdue(leases.next_end(LEASE / 2).unwrap()).len(), ended);
        }
    }
}
