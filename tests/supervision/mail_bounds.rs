//! Tests how many ids a mailbox remembers, and how many messages a worker gets in advance.

use std::sync::Arc;
use std::time::Duration;

use pando_supervision::mail::{IDS_KEPT, IDS_KNOWN_FOR, MOST_AHEAD, Mailbox, Pace, id_weight};

#[test]
fn the_oldest_ids_are_forgotten_early_and_counted_if_there_is_no_room() {
    let (mut mailbox, long_ago, now) = (Mailbox::default(), Duration::ZERO, IDS_KNOWN_FOR);
    for number in 0..IDS_KEPT as u64 + 10 {
        let id: Arc<str> = number.to_string().into();
        mailbox.ids.insert(id.clone(), number);
        mailbox.end_id(if number < 4 { long_ago } else { now }, number, Some(&id), false);
    }
    let all = mailbox.id_bytes;
    mailbox.keep_ids_within(all, now);
    assert_eq!(
        (mailbox.ids.len(), mailbox.counters.ids_forgotten),
        (IDS_KEPT + 10, 0),
        "there is room"
    );
    mailbox.keep_ids_within(all - 1, now);
    assert_eq!(
        (mailbox.ids.len(), mailbox.counters.ids_forgotten),
        (IDS_KEPT + 9, 0),
        "its time was over"
    );
    mailbox.keep_ids_within(0, now);
    assert_eq!((mailbox.ids.len(), mailbox.counters.ids_forgotten), (IDS_KEPT, 6));
    assert_eq!((mailbox.ids.get("9"), mailbox.ids.get("10")), (None, Some(&10)));
    assert_eq!(
        mailbox.id_bytes,
        mailbox.ended_ids.values().map(|id| id_weight(id)).sum::<u64>()
    );
}

fn at(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// One that settles a message each so many microseconds, up to 1 s.
fn settling_each(microseconds: usize) -> Pace {
    let mut pace = Pace::new(Duration::ZERO);
    (0..=1_000_000)
        .step_by(microseconds)
        .for_each(|us| pace.settle(Duration::from_micros(us as u64), Duration::ZERO));
    pace
}

#[test]
fn the_buffer_of_a_worker_follows_its_rate_of_results() {
    assert_eq!(settling_each(100).ahead, 250);
    assert_eq!(settling_each(5_000).ahead, 5);
    assert_eq!(settling_each(100_000).ahead, 0);
    assert_eq!(settling_each(10).ahead, MOST_AHEAD);
}

#[test]
fn the_buffer_of_a_fast_worker_grows_as_soon_as_it_has_settled_many_messages() {
    let mut pace = Pace::new(Duration::ZERO);
    (0..100).for_each(|_| pace.settle(at(3), Duration::ZERO));
    assert_eq!(pace.ahead, 100);
    (0..200).for_each(|_| pace.settle(at(6), Duration::ZERO));
    assert_eq!(pace.ahead, 300);
    pace.settle(at(100), Duration::ZERO);
    assert_eq!(pace.ahead, 75, "the whole time counts once it is over");
    (0..100).for_each(|_| pace.settle(at(101), Duration::ZERO));
    assert_eq!(pace.ahead, 75, "and then no burst");
}

#[test]
fn a_slow_or_long_idle_worker_gets_no_buffer() {
    let mut slow = settling_each(100);
    slow.settle(at(2_000), Duration::ZERO);
    assert_eq!(slow.ahead, 0);
    let mut rested = settling_each(100);
    rested.begin(at(1_050), Duration::ZERO);
    assert_eq!(rested.ahead, 250);
    rested.begin(at(1_100), Duration::ZERO);
    assert_eq!(rested, Pace::new(at(1_100)));
}
