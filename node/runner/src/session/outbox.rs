//! Stores the node's observations until the leader confirms them, so that lost ones can be sent again.

use std::collections::VecDeque;
use std::time::Duration;

use pando_node_guard::BootTime;
use pando_protocol::mail::Settlement;
use pando_protocol::session::Observation;

/// The most unconfirmed reports that are resent at once, so that they do not crowd out the requests to renew the lease.
const MAX_RESENDS_AT_ONCE: usize = 256;
/// Workers' results can be large, so the node waits longer before it resends them: [`TRANSFER_TIME`] more for each
/// block of this many unconfirmed bytes. On a slow link, the original may still be on its way.
const TRANSFER_BYTES: usize = 64 << 10;
/// The time in which [`TRANSFER_BYTES`] reach the leader and the other voters over links of 10 Mbit/s.
const TRANSFER_TIME: Duration = Duration::from_millis(250);
/// The node waits longer before it resends large unconfirmed results of workers, and doubles that extra wait with each
/// resend. This is the cap on the extra wait. After a reconnect or a change of leader, it resends at once.
const MAX_TRANSFER_TIME: Duration = Duration::from_secs(20);

/// The numbered reports of this node that the cluster has not confirmed yet.
#[derive(Debug, Default)]
pub struct Outbox {
    waiting: VecDeque<SentObservation>,
    last: u64,
    /// The number of the first report that is held back for batching, and the time by which it must be sent. All later
    /// reports are held back with it.
    held: Option<(u64, BootTime)>,
}

#[derive(Debug)]
struct SentObservation {
    number: u64,
    observation: Observation,
    /// When the observation was last sent.
    at: BootTime,
    /// The number of times that the observation was sent again.
    repeats: u32,
    /// The number of the oldest report that was unconfirmed when this one was made.
    oldest_unconfirmed: u64,
}

impl Outbox {
    /// An empty outbox whose numbers continue after `last`.
    pub fn after(last: u64) -> Self {
        Self {
            last,
            ..Self::default()
        }
    }

    /// The number of the newest report.
    pub fn last(&self) -> u64 {
        self.last
    }

    /// Gives a report the next sequence number, and stores it as sent at `now`. Returns the number and the report for
    /// sending.
    pub fn push(&mut self, observation: Observation, now: BootTime) -> (u64, Observation) {
        debug_assert!(
            self.waiting
                .front()
                .is_none_or(|oldest| oldest.number + self.waiting.len() as u64 == self.last + 1),
            "the numbers of the unconfirmed observations must rise one by one, up to the newest"
        );
        self.last += 1;
        self.waiting.push_back(SentObservation {
            number: self.last,
            observation: observation.clone(),
            at: now,
            repeats: 0,
            oldest_unconfirmed: self.waiting.front().map_or(self.last, |oldest| oldest.number),
        });
        (self.last, observation)
    }

    /// Numbers and stores a report, but holds it back for batching. It must be sent with the next report, or at
    /// `until`.
    pub fn hold(&mut self, observation: Observation, now: BootTime, until: BootTime) {
        let (number, _) = self.push(observation, now);
        let (first, earliest) = self.held.unwrap_or((number, until));
        self.held = Some((first, earliest.min(until)));
    }

    /// The time by which the reports that are held back for batching must be sent.
    pub fn held_until(&self) -> Option<BootTime> {
        self.held.map(|(_, until)| until)
    }

    /// Returns the reports that were held back for batching, in order. They count as sent from now on.
    pub fn release(&mut self) -> Vec<(u64, Observation)> {
        let Some((first, _)) = self.held.take() else {
            return Vec::new();
        };
        let held = self.unconfirmed().skip_while(|(number, _)| *number < first);
        held.map(|(number, observation)| (number, observation.clone()))
            .collect()
    }

    /// Drops the reports with sequence numbers up to `through`, which the cluster has applied.
    pub fn applied(&mut self, through: u64) {
        while self.waiting.front().is_some_and(|sent| sent.number <= through) {
            self.waiting.pop_front();
        }
    }

    /// The unconfirmed observations, in order.
    pub fn unconfirmed(&self) -> impl Iterator<Item = (u64, &Observation)> {
        self.waiting.iter().map(|sent| (sent.number, &sent.observation))
    }

    /// Returns the oldest reports that have been unconfirmed for at least `after` since they were last sent, and marks
    /// them as resent at `now`. Large results of workers get extra time.
    pub fn overdue(&mut self, now: BootTime, after: Duration) -> Vec<(u64, Observation)> {
        let mut bytes = 0;
        let overdue = self.waiting.iter_mut().take(MAX_RESENDS_AT_ONCE).filter(|sent| {
            let Observation::Settled(results) = &sent.observation else {
                return now.since(sent.at) >= after;
            };
            bytes += results.iter().map(Settlement::weight).sum::<usize>();
            let transfer_time = TRANSFER_TIME * (bytes / TRANSFER_BYTES) as u32 * (1 << sent.repeats.min(8));
            now.since(sent.at) >= after + transfer_time.min(MAX_TRANSFER_TIME)
        });
        overdue
            .map(|sent| {
                sent.at = now;
                sent.repeats += 1;
                (sent.number, sent.observation.clone())
            })
            .collect()
    }

    /// Whether the observation with this number is unconfirmed.
    pub fn holds(&self, number: u64) -> bool {
        self.waiting.front().is_some_and(|sent| sent.number <= number) && number <= self.last
    }

    /// Whether the report `earlier` had been confirmed before the unconfirmed report `later` was made.
    pub fn was_confirmed_before(&self, earlier: u64, later: u64) -> bool {
        let position = self.waiting.binary_search_by_key(&later, |sent| sent.number);
        position.is_ok_and(|position| earlier < self.waiting[position].oldest_unconfirmed)
    }

    /// Whether this session has made any observation.
    pub fn has_observed(&self) -> bool {
        self.last > 0
    }

    /// Whether all observations are confirmed.
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> BootTime {
        BootTime::after_boot(Duration::from_millis(ms))
    }

    #[test]
    fn confirmed_observations_leave_the_outbox_and_unconfirmed_ones_stay() {
        let mut outbox = Outbox::default();
        for _ in 0..3 {
            outbox.push(Observation::Leaving, at(0));
        }
        outbox.applied(2);
        assert_eq!(outbox.unconfirmed().map(|(number, _)| number).collect::<Vec<_>>(), [3]);
    }

    #[test]
    fn a_large_result_has_time_to_travel_before_it_is_sent_again() {
        let mut outbox = Outbox::default();
        let message = pando_protocol::mail::WorkerResult::Done {
            reply: Some(vec![0; 1 << 20].into()),
        };
        outbox.push(Observation::Settled(vec![Settlement { hand: 1, word: message }]), at(0));
        let is_repeated = |ms: &u64| !outbox.overdue(at(*ms), Duration::from_millis(200)).is_empty();
        assert_eq!(
            (0..50_000).step_by(200).filter(is_repeated).collect::<Vec<_>>(),
            [4_200, 12_400, 28_600, 48_800]
        );
    }

    #[test]
    fn an_outbox_resends_overdue_observations_in_limited_numbers() {
        let mut outbox = Outbox::default();
        for number in 0..300 {
            outbox.push(Observation::Leaving, at(number));
        }
        let numbers = |sent: Vec<(u64, Observation)>| sent.iter().map(|(number, _)| *number).collect::<Vec<_>>();
        assert_eq!(numbers(outbox.overdue(at(202), Duration::from_millis(200))), [1, 2, 3]);
        assert_eq!(numbers(outbox.overdue(at(203), Duration::from_millis(200))), [4]);
        let all: Vec<u64> = (1..=256).collect();
        assert_eq!(numbers(outbox.overdue(at(9_000), Duration::from_millis(200))), all);
    }
}
