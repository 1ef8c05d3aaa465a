//! Tests hangs and last attempts if several messages or workers differ.

use pando_protocol::cause::ExitHow;
use pando_protocol::spec::TreeSpec;
use pando_rules_harness::rules::specs::{path, written};
use pando_rules_harness::rules::world::World;

use super::handlers::secs;
use super::*;
use crate::sleep::{POOL, answer, blocked, change, holds, mailbox, send, started};

fn pool_spec(count: u32, mailbox: &str) -> TreeSpec {
    let keys = format!("count = {count}\nmailbox = {{ {mailbox} }}");
    written("name = 't'", &[("w", &keys)])
}

fn pool(count: u32, mailbox: &str) -> World {
    started(&pool_spec(count, mailbox))
}

/// The numbers of the messages that a worker holds.
fn numbers(world: &World, index: u32) -> Vec<u64> {
    let worker = &mailbox(world).workers[&path(&format!("{POOL}/{index}"))];
    worker.run.iter().flat_map(|run| run.held.values().copied()).collect()
}

/// A worker reports this about one of its messages, and a second passes.
fn say(world: &mut World, index: u32, number: u64, word: WorkerResult) {
    let place = numbers(world, index).iter().position(|held| *held == number).unwrap();
    answer(world, index, &[holds(world, index)[place]], &word);
    world.advance(secs(1));
}

fn hung() -> WorkerResult {
    WorkerResult::Hung {
        error: "it hung".into(),
    }
}

fn failed() -> WorkerResult {
    WorkerResult::Failed { error: "no".into() }
}

fn done() -> WorkerResult {
    WorkerResult::Done { reply: None }
}

/// A worker crashes, and its node never starts it again.
fn keep_starting(world: &mut World, worker: &str) {
    world.silence(&world.node_of(worker).unwrap());
    world.crash(worker, 1);
}

#[test]
fn each_hang_that_a_worker_has_reported_is_charged_with_its_own_error() {
    let mut world = pool(1, "");
    send(&mut world, 3);
    let (run, hands) = (world.run("/t/w/0").unwrap().clone(), holds(&world, 0));
    let runner = world.sim.runners.get_mut(&run.node).unwrap();
    let how = ExitHow::Hung(secs(30));
    runner.exit(run.incarnation, how, None, world.sim.now, &mut world.sim.copies);
    runner.accuse(vec![hands[0], hands[2]], Vec::new());
    if let Some((_, Observation::Exited { exit, .. })) = runner.outbox.back_mut() {
        exit.hangs = vec![(hands[0], "in line 7".into()), (hands[2], "in line 9".into())];
    }
    world.settle();
    let messages = &mailbox(&world).messages;
    assert_eq!([1, 2, 3].map(|number| messages[number].charged()), [1, 0, 1]);
    let error = |number: u64| &messages[number].failure_record.as_ref().unwrap().attempts[0].why;
    assert!(error(1).contains("line 7") && error(3).contains("line 9"));
}

#[test]
fn a_worker_that_has_succeeded_between_two_hangs_gets_only_the_last_attempt_after_the_earlier_one() {
    for [earlier, later] in [[1, 2], [2, 1]] {
        let mut world = pool(2, "max_crashes = 2");
        keep_starting(&mut world, "/t/w/1");
        send(&mut world, 3);
        change(&mut world, Change::Pause(path(POOL)));
        say(&mut world, 0, earlier, hung());
        say(&mut world, 0, 3, done());
        say(&mut world, 0, later, hung());
        change(&mut world, Change::Resume(path(POOL)));
        assert_eq!(numbers(&world, 0), [earlier]);
    }
}

#[test]
fn a_well_worker_keeps_a_last_attempt_from_a_failing_one_only_if_it_may_get_that_itself() {
    let mut world = pool(3, "max_crashes = 2, retry_delay = '1h'");
    keep_starting(&mut world, "/t/w/2");
    world.stop("/t/w/1");
    send(&mut world, 3);
    change(&mut world, Change::Pause(path(POOL)));
    world.start("/t/w/1");
    say(&mut world, 0, 1, hung());
    say(&mut world, 0, 2, done());
    say(&mut world, 0, 3, failed());
    change(&mut world, Change::Resume(path(POOL)));
    assert_eq!([numbers(&world, 0), numbers(&world, 1)], [vec![1], vec![]]);
}

#[test]
fn a_last_attempt_prefers_an_idle_worker_that_has_not_had_the_message() {
    let mut world = pool(2, "max_crashes = 2");
    world.stop("/t/w/1");
    send(&mut world, 2);
    change(&mut world, Change::Pause(path(POOL)));
    say(&mut world, 0, 1, hung());
    say(&mut world, 0, 2, done());
    world.start("/t/w/1");
    change(&mut world, Change::Resume(path(POOL)));
    assert_eq!(numbers(&world, 1), [1]);
}

#[test]
fn a_last_attempt_stays_with_the_idle_worker_that_had_it_if_the_other_is_busy() {
    let mut world = pool(2, "max_attempts = 2");
    send(&mut world, 3);
    change(&mut world, Change::Pause(path(POOL)));
    say(&mut world, 0, 1, failed());
    say(&mut world, 0, 3, done());
    change(&mut world, Change::Resume(path(POOL)));
    assert_eq!([numbers(&world, 0), numbers(&world, 1)], [[1], [2]]);
}

#[test]
fn a_last_attempt_finds_the_one_sick_worker_that_has_become_ready_since_the_hang() {
    let mut sick = pool(3, "max_crashes = 2, suspect_after = 1, retry_delay = '1h'");
    keep_starting(&mut sick, "/t/w/2");
    send(&mut sick, 3);
    change(&mut sick, Change::Pause(path(POOL)));
    say(&mut sick, 0, 3, failed());
    say(&mut sick, 1, 2, failed());
    say(&mut sick, 0, 1, hung());
    for index in [0, 1] {
        let mut world = sick.clone();
        world.crash(&format!("{POOL}/{index}"), 0);
        world.advance(secs(60));
        assert_eq!(mailbox(&world).workers.values().filter(|one| one.is_sick()).count(), 2);
        change(&mut world, Change::Resume(path(POOL)));
        assert_eq!(numbers(&world, index), [1], "{index}");
    }
}

#[test]
fn a_last_attempt_is_not_said_to_wait_for_a_success_once_any_worker_has_had_one() {
    for has_succeeded in [false, true] {
        let mut world = pool(3, "max_crashes = 2");
        keep_starting(&mut world, "/t/w/2");
        world.stop("/t/w/1");
        send(&mut world, 3);
        change(&mut world, Change::Pause(path(POOL)));
        world.start("/t/w/1");
        say(&mut world, 0, 1, hung());
        if has_succeeded {
            say(&mut world, 0, 2, done());
        }
        // The worker that has succeeded has no room for the last attempt.
        world.apply(&pool_spec(3, "max_crashes = 2, prefetch = 1"));
        change(&mut world, Change::Resume(path(POOL)));
        assert_eq!(mailbox(&world).waiting(), 1);
        let why = blocked(&world).unwrap_or_default();
        assert_eq!(why.contains("gets ready or succeeds"), !has_succeeded, "{why}");
    }
}
