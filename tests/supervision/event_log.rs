//! The event log behaves like a queue that drops its oldest event when it is full.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use imbl::OrdMap;
use pando_protocol::codec::{self, SECTION_LIMIT};
use pando_supervision::state::events::{EVENTS_KEPT, EventLog};
use pando_supervision::{Event, EventKind};

fn event(number: u64) -> Arc<Event> {
    let (at, kind, stored_text) = (Duration::ZERO, EventKind::NodeUp, number.to_string());
    Arc::new(Event {
        number,
        at,
        wall: 0,
        path: None,
        node: None,
        kind,
        stored_text,
        by: None,
        is_routine: false,
        facts: None,
    })
}

#[test]
fn the_newest_events_are_kept_and_a_clone_stays_as_it_was() {
    let (mut log, mut model) = (EventLog::default(), VecDeque::new());
    assert_eq!((log.count(), log.first_number(), log.values().next()), (0, None, None));
    let mut earlier = (log.clone(), model.clone());
    for number in 1..EVENTS_KEPT as u64 + 100 {
        model.push_back(event(number));
        log.push(model[model.len() - 1].clone());
        if model.len() > EVENTS_KEPT {
            model.pop_front();
        }
        assert_eq!((log.count(), log.first_number()), (model.len(), Some(model[0].number)));
        if number > 40 && number < EVENTS_KEPT as u64 - 20 {
            continue;
        }
        assert!(log.values().rev().eq(model.iter().rev()));
        for from in [model[0].number + 1, number.saturating_sub(17), number, number + 1] {
            assert!(log.since(from).eq(model.iter().filter(|event| event.number >= from)), "{from} to {number}");
        }
        if number % 7 == 0 {
            assert!(earlier.0.values().eq(&earlier.1) && earlier.0 != log);
            assert!(log == model.iter().cloned().collect(), "a log from a snapshot has other blocks");
            earlier = (log.clone(), model.clone());
        }
    }
}

#[test]
fn the_log_is_encoded_like_a_map_of_the_kept_events() {
    let last = EVENTS_KEPT as u64 + 21;
    let log: EventLog = (1..=last).map(event).collect();
    let map: OrdMap<u64, Arc<Event>> = (22..=last).map(|number| (number, event(number))).collect();
    let bytes = codec::encode::<SECTION_LIMIT>(&map).unwrap();
    assert!(codec::encode::<SECTION_LIMIT>(&log).unwrap() == bytes);
    assert!(codec::decode::<EventLog, SECTION_LIMIT>(&bytes).unwrap() == log);
}
