//! Tests of the tries of a held process, and of the good mark of a spec whose process keeps crashing.

use super::*;

#[test]
fn a_try_is_one_start_and_the_pauses_grow_from_one_to_ten_seconds() {
    let mut world = running(RULES, &spec(4, &[("a", "")]));
    crash(&mut world, "/t/a", 6);
    for seconds in [1, 2, 4, 8, 10, 10] {
        assert!(is_about(time_to_run(&mut world, "/t/a"), seconds));
        crash(&mut world, "/t/a", 1);
        assert!(world.member("/t/a").has_failed_alone());
    }
    assert_eq!(world.count(EventKind::ChildFailed, "/t/a"), 1);
}

#[test]
fn a_run_that_was_ready_for_reset_after_resets_the_pause_but_does_not_end_the_downtime() {
    for (ready_for, pause) in [(4, 10), (5, 1)] {
        let mut world = running(RULES, &spec(4, &[("a", "")]));
        crash(&mut world, "/t/a", 10);
        world.advance_to_run("/t/a");
        world.advance(secs(ready_for));
        crash(&mut world, "/t/a", 1);
        assert!(is_about(time_to_run(&mut world, "/t/a"), pause));
        assert_eq!(world.count(EventKind::ChildFailed, "/t/a"), 1);
        world.advance(secs(30));
        assert!(world.member("/t/a").downtime.is_none());
        crash(&mut world, "/t/a", 1);
        assert!(!world.member("/t/a").has_failed_alone());
    }
}

#[test]
fn without_one_start_a_try_has_a_whole_budget() {
    for (edition, keys) in [(3, ""), (4, "recover.one_start = false")] {
        let mut world = running(RULES, &spec(edition, &[("a", keys)]));
        crash(&mut world, "/t/a", 11);
        assert!(!world.member("/t/a").has_failed_alone());
    }
}

#[test]
fn the_try_of_a_worker_prefers_another_node_while_a_sibling_is_healthy_elsewhere() {
    for (rules, keys, child, moves) in [
        (9, "count = 3", "/t/a/0", false),
        (RULES, "count = 3", "/t/a/0", true),
        (RULES, "count = 1", "/t/a/0", false),
        (RULES, "", "/t/a", false),
    ] {
        let mut world = running(rules, &spec(3, &[("a", keys)]));
        let first = world.node_of(child);
        crash(&mut world, child, 6);
        world.advance_to_run(child);
        assert_eq!(world.node_of(child) != first, moves, "{rules} {keys}");
    }
}

#[test]
fn a_spec_loses_its_good_mark_if_a_process_crashes_three_times_in_its_first_minute() {
    for (rules, wait, crashes, stays_good) in [
        (9, 0, 3, true),
        (RULES, 0, 3, false),
        (RULES, 0, 2, true),
        (RULES, 60, 3, true),
    ] {
        let mut world = running(rules, &spec(3, &[("a", "")]));
        world.apply(&spec(3, &[("a", "cwd = 'b'")]));
        world.advance(secs(wait));
        for _ in 0..crashes {
            world.advance(secs(6));
            crash(&mut world, "/t/a", 1);
        }
        world.advance(secs(6));
        let specs = report::kept_specs(&world.sim.cluster, &path("/t").tree()).unwrap();
        assert_eq!(specs[1].complete, stays_good, "{rules} {wait} {crashes}");
    }
}

#[test]
fn exits_with_0_neither_take_the_good_mark_nor_end_a_try() {
    let mut world = running(RULES, &spec(4, &[("a", "")]));
    let exit_regularly = |world: &mut World| {
        for _ in 0..4 {
            world.advance(secs(12));
            world.crash("/t/a", 0);
            assert!(!world.member("/t/a").has_failed_alone());
        }
    };
    world.apply(&spec(4, &[("a", "cwd = 'b'")]));
    exit_regularly(&mut world);
    let specs = report::kept_specs(&world.sim.cluster, &path("/t").tree()).unwrap();
    assert!(specs[1].complete);
    world.advance(secs(20));
    crash(&mut world, "/t/a", 6);
    exit_regularly(&mut world);
    assert!(world.member("/t/a").downtime.is_none());
}
