//! Tests that the key `recover` restarts a worker that stays sick.

use pando_protocol::spec::Recover;
use pando_supervision::RULES;

use super::handlers::*;
use super::*;

fn run_since(story: &Story, worker: u32) -> Duration {
    story.sim.cluster.run(&story.worker(worker)).expect("it runs").since
}

#[test]
fn a_worker_with_a_broken_connection_is_restarted_only_with_the_key_recover() {
    let handler = |call: &Call| if call.run_since < secs(1) { failed(10) } else { done(10) };
    let mut pool = Pool::new(RULES, |_| {});
    pool.story.send(20);
    let took = pool.time_until_done(1, handler);
    assert!((secs(60)..secs(100)).contains(&took), "{took:?}");
    assert!(pool.time_until_done(20, handler) < secs(90));
    assert_eq!((pool.story.paid(0), pool.story.paid(1)), (0, 0));
    for is_never in [false, true] {
        let mut pool = Pool::new(RULES, |_| {});
        pool.apply(|spec| {
            if is_never {
                spec.policies.recover.insert(at(), Recover::Never);
            } else {
                spec.policies.recover.clear();
            }
        });
        pool.story.send(20);
        pool.run_for(secs(300), handler);
        assert_eq!(pool.story.row().done, 0);
    }
}

#[test]
fn the_pauses_between_restarts_grow_and_the_workers_restart_one_at_a_time() {
    let mut pool = Pool::new(RULES, |_| {});
    pool.story.send(200);
    let mut lives = Vec::new();
    for _ in 0..6 {
        let since = run_since(&pool.story, 0);
        let life = pool.run_until(secs(600), |_| failed(10), |story| run_since(story, 0) > since);
        lives.push(life.as_secs());
        assert_ne!(run_since(&pool.story, 0), run_since(&pool.story, 1));
    }
    assert!(
        lives.is_sorted() && lives[0] < 65 && (100..140).contains(&lives[5]),
        "{lives:?}"
    );
    assert_eq!((pool.sick(), pool.story.paid(0)), (2, 0));
}

#[test]
fn bad_messages_do_not_cut_a_long_job_short() {
    let mut pool = Pool::new(RULES, |_| {});
    let handler = |call: &Call| if call.number == 21 { done(300_000) } else { failed(10) };
    pool.story.send(21);
    for _ in 0..31 {
        pool.story.send(2);
        pool.run_for(secs(10), handler);
    }
    assert_eq!(pool.story.row().done, 1);
}

#[test]
fn a_worker_that_fails_on_a_single_message_for_five_minutes_is_restarted() {
    let handler = |call: &Call| if call.run_since < secs(1) { failed(10) } else { done(10) };
    for rules in [9, RULES] {
        let mut pool = Pool::new(rules, |_| {});
        pool.story.send(1);
        let took = pool.time_until_done(1, handler);
        assert_eq!((secs(300)..secs(560)).contains(&took), rules > 9, "{took:?}");
        assert_eq!((pool.story.paid(0), pool.story.paid(1)), (0, 0));
    }
}

#[test]
fn requested_retry_delays_do_not_count_towards_the_restart_of_a_failing_worker() {
    let mut pool = Pool::new(RULES, |_| {});
    pool.story.send(1);
    pool.run_for(secs(400), |_| retry_after(secs(20)));
    pool.run_for(secs(200), |_| failed(10));
    assert!(run_since(&pool.story, 0).max(run_since(&pool.story, 1)) < secs(1));
}
