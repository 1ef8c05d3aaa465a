//! Tests which children a try starts, and which ones only an ordinary restart runs again.

use super::*;

/// Fails the tree through `/t/a`, and returns whether its try starts this child.
fn try_starts(world: &mut World, child: &str) -> bool {
    crash_until_failed(world, "/t/a");
    let before = starts(world, child);
    world.advance(MINUTE);
    assert!(world.is_ready("/t/a"));
    starts(world, child) > before
}

#[test]
fn a_finished_transient_child_runs_in_a_try_only_as_a_member_of_a_group() {
    for edition in [3, 4] {
        for (strategy, runs) in [("one_for_one", false), ("one_for_all", true), ("rest_for_one", true)] {
            let root = format!("{FRAGILE}\nstrategy = '{strategy}'");
            let mut world = of_edition(edition, &root, &[("x", "restart = 'transient'"), ("a", "")]);
            world.crash("/t/x", 0);
            assert_eq!(try_starts(&mut world, "/t/x"), runs, "edition {edition}: {strategy}");
        }
    }
}

#[test]
fn a_try_starts_a_temporary_child_only_if_that_has_never_started() {
    for edition in [3, 4] {
        for has_started in [false, true] {
            let temporary = "restart = 'temporary'\nplace.node = 'late'";
            let mut world = of_edition(edition, FRAGILE, &[("a", ""), ("x", temporary)]);
            if has_started {
                world.join("late", 100, &[]);
            }
            crash_until_failed(&mut world, "/t/a");
            if !has_started {
                world.join("late", 100, &[]);
            }
            world.advance(MINUTE);
            assert_eq!((starts(&world, "/t/x"), world.is_ready("/t/x")), (1, !has_started));
        }
    }
}

#[test]
fn a_try_runs_a_failed_job_only_if_that_has_a_retry_left() {
    for edition in [3, 4] {
        for (retries, runs) in [(0, false), (1, true)] {
            let job = format!("job = true\nretries = {retries}");
            let mut world = of_edition(edition, FRAGILE, &[("a", ""), ("x", &job)]);
            world.crash("/t/x", 1);
            assert_eq!(try_starts(&mut world, "/t/x"), runs, "edition {edition}: {retries}");
        }
    }
}

#[test]
fn the_try_of_a_tree_starts_a_held_child_unless_that_never_recovers() {
    for edition in [3, 4] {
        for (recover, runs) in [("'never'", false), ("{ base = '1h' }", true)] {
            let held = format!("when_spent = 'hold'\nrecover = {recover}");
            let mut world = of_edition(edition, FRAGILE, &[("a", ""), ("x", &held)]);
            crash_until_failed(&mut world, "/t/x");
            assert_eq!(try_starts(&mut world, "/t/x"), runs, "edition {edition}: {recover}");
        }
    }
}

#[test]
fn no_try_of_a_nested_supervisor_starts_a_stopped_child_or_repeats_a_migration() {
    let leaves = "[{ id = 'job', command = ['j'], job = true }, { id = 'x', command = ['x'] }, \
                  { id = 'a', command = ['a'], after = 'job' }]";
    let root = format!("[[children]]\nid = 's'\nchildren = {leaves}");
    for edition in [3, 4] {
        let mut world = of_edition(edition, &root, &[]);
        world.crash("/t/s/job", 0);
        world.stop("/t/s/x");
        for _ in 0..3 {
            crash_until_failed(&mut world, "/t/s/a");
        }
        world.advance(MINUTE);
        assert!(world.is_ready("/t/s/a"));
        assert_eq!([starts(&world, "/t/s/job"), starts(&world, "/t/s/x")], [1, 1]);
    }
}

#[test]
fn an_escalation_repeats_the_job_of_a_nested_supervisor_but_no_job_directly_below_the_root() {
    let leaves = "[{ id = 'job', command = ['j'], job = true }, { id = 'a', command = ['a'] }]";
    let root = format!("[[children]]\nid = 's'\nwhen_spent = 'escalate'\nchildren = {leaves}");
    for edition in [3, 4] {
        let mut world = of_edition(edition, &root, &[("job", "job = true")]);
        world.crash("/t/job", 0);
        world.crash("/t/s/job", 0);
        for (crashes, runs) in [(5, 1), (1, 2)] {
            fail(&mut world, "/t/s/a", crashes);
            world.advance_to_run("/t/s/a");
            assert_eq!([starts(&world, "/t/s/job"), starts(&world, "/t/job")], [runs, 1]);
        }
    }
}
