//! Tests that the event log behaves like a queue that drops its oldest event when it is full.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use imbl::OrdMap;
use pando_protocol::codec::{self, SECTION_LIMIT};
use pando_rules_harness::rules::specs::{permanent, tree};
use pando_rules_harness::rules::world::World;
use pando_supervision::state::events::{EVENTS_KEPT, EventLog, OLDER_KEPT};
use pando_supervision::{Event, EventKind};

fn event(number: u64) -> Arc<Event> {
    let (at, kind, stored_text) = (Duration::ZERO, EventKind::ChildExited, number.to_string());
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
        is_crash: false,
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
            assert!(
                log.since(from).eq(model.iter().filter(|event| event.number >= from)),
                "{from} to {number}"
            );
        }
        if number % 7 == 0 {
            assert!(earlier.0.values().eq(&earlier.1) && earlier.0 != log);
            assert!(
                log == model.iter().cloned().collect(),
                "a log from a snapshot has other blocks"
            );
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

#[test]
fn neither_routine_events_nor_a_crash_loop_push_out_a_failure_or_a_lost_node() {
    let mut world = World::new(&["n1", "n2"]);
    world.apply(&tree("t", |_| {}, vec![permanent("a")]));
    world.crash("/t/a", 7);
    world.lose("n2");
    let mut log = world.sim.cluster.events.clone();
    let count = |log: &EventLog, kind| log.values().filter(|event| event.kind == kind).count();
    log.push(Arc::new(Event {
        kind: EventKind::JobFailed,
        ..(*event(log.values().count() as u64 + 1)).clone()
    }));
    let flood = |log: &mut EventLog, is_crash| {
        for _ in 0..EVENTS_KEPT * 2 {
            let number = log.values().next_back().unwrap().number + 1;
            log.push(Arc::new(Event {
                is_crash,
                ..(*event(number)).clone()
            }));
        }
    };
    flood(&mut log, false);
    assert!(
        log.values()
            .any(|event| event.kind == EventKind::ChildExited && event.path.is_some())
    );
    flood(&mut log, true);
    assert_eq!(
        [EventKind::NodeLost, EventKind::JobFailed].map(|kind| count(&log, kind)),
        [1, 1]
    );
    assert_eq!(count(&log, EventKind::ChildExited), EVENTS_KEPT + OLDER_KEPT);
    assert!(log == log.values().cloned().collect(), "a snapshot keeps other events");
}
