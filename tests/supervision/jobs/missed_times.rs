//! Tests cron jobs that do not start at a scheduled time.

use super::*;

const SKIP: &str = "missed = 'skip'\nmissed_after = '2s'";

/// The job is due, but its dependency is stopped.
fn waiting(keys: &str) -> World {
    let mut world = with(&cron(&format!("after = 'web'\n{keys}")));
    world.stop("/t/web");
    next_time(&mut world);
    world
}

#[test]
fn a_run_that_waits_beyond_missed_after_is_skipped_only_if_the_spec_says_so() {
    for (keys, wait, starts) in [
        (SKIP, 1_900, true),
        (SKIP, 2_100, false),
        ("missed_after = '2s'", 15_000, true),
    ] {
        let mut world = waiting(keys);
        world.advance(ms(wait));
        assert!(restore(&world.sim.cluster).unwrap() == world.sim.cluster);
        world.start("/t/web");
        assert_eq!(
            (runs(&world), job(&world).skipped, job(&world).failed),
            (starts, u64::from(!starts), 0),
            "{keys}, {wait}"
        );
    }
}

#[test]
fn a_run_that_waits_for_a_node_is_skipped_too() {
    let mut world = with(&cron(&format!("{SKIP}\nplace.require = ['disk=ssd']")));
    next_time(&mut world);
    world.advance(ms(3_000));
    world.join("n3", 10, &["disk=ssd"]);
    world.settle();
    assert_eq!((runs(&world), job(&world).skipped), (false, 1));
}

#[test]
fn a_pause_drops_a_run_that_has_not_started() {
    let mut assigned = with(&cron(""));
    fire(&mut assigned);
    for mut world in [waiting(""), assigned] {
        ask(&mut world, JobAction::Pause).unwrap();
        world.start("/t/web");
        assert_eq!((world.run(JOB), job(&world).skipped, job(&world).failed), (None, 1, 0));
        assert!(world.sim.cluster.nodes.values().all(|node| node.penalty.is_none()));
        ask(&mut world, JobAction::Resume).unwrap();
        next_time(&mut world);
        assert!(runs(&world));
    }
}

#[test]
fn a_dropped_run_is_not_retried_after_a_failed_start() {
    let mut world = with(&cron("retries = 2"));
    fire(&mut world);
    // The report of the failed start arrives only after the pause.
    let (run, sim) = (world.run(JOB).unwrap().clone(), &mut world.sim);
    sim.act(&run.node).unwrap();
    let failure = ExitHow::StartFailed("no such program".into());
    sim.runners
        .get_mut(&run.node)
        .unwrap()
        .exit(run.incarnation, failure, None, sim.now, &mut sim.copies);
    ask(&mut world, JobAction::Pause).unwrap();
    world.advance(ms(60_000));
    assert_eq!((world.run(JOB), job(&world).failed), (None, 1));
}

#[test]
fn the_times_of_an_outage_count_as_skipped_and_make_the_job_overdue() {
    let mut world = with(&cron("missed = 'skip'"));
    world.advance(ms(3 * 86_400_000));
    world.command(leader_schedules::due_command(&world.sim.cluster, world.sim.wall(), JobHold(0), || false).unwrap());
    // These are the time that was planned, and three midnights.
    assert_eq!(job(&world).skipped, 4);
    assert_eq!(job(&world).problem.unwrap(), "it is overdue: it has never succeeded");
    assert_ne!(world.row("/t").verdict, Verdict::Healthy);
}

#[test]
fn a_cron_run_that_does_not_end_makes_its_tree_unhealthy() {
    let mut world = with(&cron(""));
    (0..7).for_each(|_| next_time(&mut world));
    assert!(job(&world).problem.unwrap().contains("has not ended for 3"));
    assert_ne!(world.row("/t").verdict, Verdict::Healthy);
    world.crash(JOB, 0);
    assert_eq!(world.row("/t").verdict, Verdict::Healthy);
}

#[test]
fn a_manual_run_for_a_past_cron_time_is_never_skipped_as_missed() {
    let mut world = with(&cron(&format!("after = 'web'\n{SKIP}")));
    let now = world.sim.wall();
    assert!(
        ask(&mut world, JobAction::RunFor(now + 1_000))
            .unwrap_err()
            .contains("has passed")
    );
    world.stop("/t/web");
    ask(&mut world, JobAction::RunFor(now - 86_400_000)).unwrap();
    (0..10).for_each(|_| next_time(&mut world));
    world.start("/t/web");
    let time = world.sim.cluster.process(&path(JOB)).unwrap().occasion().unwrap().time;
    assert_eq!((runs(&world), time), (true, Some(now - 86_400_000)));
}
