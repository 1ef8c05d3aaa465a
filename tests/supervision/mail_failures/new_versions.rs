//! Tests that a new version of a worker is judged by new messages, and ends the retry delays.

use pando_protocol::spec::{Otherwise, UpdatePolicy};
use pando_supervision::{Command, RULES, Stamp};

use super::handlers::*;
use super::*;

/// Rolls out the next version. Returns why the update has failed, if it has, and how long it took.
fn update(pool: &mut Pool, handler: impl Fn(&Call) -> Outcome) -> (Option<String>, Duration) {
    pool.story.sim.wanted.version += 1;
    let policy = UpdatePolicy {
        otherwise: Otherwise::Revert,
        ..UpdatePolicy::default()
    };
    pool.apply(|spec| _ = spec.policies.update.insert(at(), policy));
    let took = pool.run_until(secs(900), handler, |story| {
        story.sim.cluster.rollouts.scopes().is_empty()
    });
    (events(&pool.story, EventKind::UpdateHalted).pop(), took)
}

/// A pool whose first version has run for long enough to be restored.
fn proven(rules: u32) -> Pool {
    let mut pool = Pool::new(rules, |_| {});
    pool.run_for(secs(120), |_| done(10));
    pool
}

fn rejected() -> Outcome {
    (
        ms(100),
        WorkerResult::Rejected {
            error: "no JSON".into(),
        },
    )
}

#[test]
fn a_version_that_rejects_everything_is_reverted_without_waiting_for_the_deadline() {
    for rules in [8, RULES] {
        let mut pool = proven(rules);
        pool.story.send(700);
        let (failure, took) = update(&mut pool, |call| if call.version == 2 { rejected() } else { done(100) });
        assert_eq!(failure.is_some_and(|why| why.contains("has rejected")), rules > 8);
        assert!(took < secs(30), "{took:?}");
    }
}

#[test]
fn a_version_that_fails_on_everything_is_reverted_and_costs_no_message() {
    for outcome in [failed(100), retry_after(secs(5))] {
        let mut pool = proven(RULES);
        pool.story.send(100);
        let (failure, _) = update(
            &mut pool,
            |call| if call.version == 2 { outcome.clone() } else { done(100) },
        );
        assert!(failure.unwrap().contains("new messages without a success"));
        assert_eq!(pool.story.row().done, 100);
    }
}

#[test]
fn a_few_rejections_or_one_success_let_an_update_pass() {
    for (messages, good) in [(4, 0), (200, 40)] {
        let mut pool = proven(RULES);
        pool.story.send(messages);
        let (failure, _) = update(
            &mut pool,
            |call| if call.number <= good { done(100) } else { rejected() },
        );
        assert_eq!((failure, pool.story.row().dead), (None, messages as u64 - good));
    }
}

#[test]
fn messages_that_failed_before_neither_fail_nor_delay_an_update() {
    for (rules, messages) in [(8, 200), (RULES, 20), (RULES, 200)] {
        let mut pool = proven(rules);
        pool.story.send(messages);
        pool.run_for(secs(10), |_| failed(500));
        let (failure, took) = update(&mut pool, |_| failed(500));
        assert_eq!((failure.is_none(), took < secs(25)), (rules > 8, rules > 8));
    }
}

#[test]
fn a_crash_fails_an_update_only_if_the_message_has_not_crashed_the_old_version() {
    for (rules, is_known, passes) in [(8, true, false), (RULES, true, true), (RULES, false, false)] {
        let mut pool = proven(rules);
        pool.story.sim.wanted.count = 1;
        pool.apply(|_| {});
        pool.story.send(1);
        if is_known {
            pool.story.crash(0, &[1]);
            pool.story.until_ready(0);
        }
        pool.story.sim.wanted.version = 2;
        pool.apply(|spec| _ = spec.policies.update.insert(at(), UpdatePolicy::default()));
        crash_for(&mut pool.story, 20);
        pool.run_for(secs(310), |_| done(10));
        assert_eq!(events(&pool.story, EventKind::UpdateHalted).is_empty(), passes);
    }
}

#[test]
fn a_new_version_ends_each_retry_delay_once_but_no_requested_one() {
    for (rules, is_rolling) in [(8, false), (RULES, false), (RULES, true)] {
        let mut pool = Pool::new(rules, |mailbox| mailbox.retry_delay = secs(3_600));
        let handler = |call: &Call| match (call.number, call.version) {
            (1, 2) => done(10),
            (2, _) => retry_after(secs(3_600)),
            _ => failed(10),
        };
        pool.story.send(3);
        pool.run_for(secs(1), handler);
        if is_rolling {
            update(&mut pool, handler);
        } else {
            pool.story.sim.wanted.version = 2;
            pool.apply(|_| {});
        }
        pool.run_for(secs(1), handler);
        let found = (pool.story.row().done, pool.story.charged(2), pool.story.charged(3));
        assert_eq!(found, if rules > 8 { (1, 1, 2) } else { (0, 1, 1) });
    }
}

#[test]
fn upgrading_from_rules_version_8_delivers_the_new_messages_that_sick_workers_held_back() {
    let mut pool = Pool::new(8, |_| {});
    pool.story.send(300);
    pool.run_for(secs(5), |_| failed(10));
    assert!(pool.story.mailbox().queues.fresh.len() > 200);
    pool.story.sim.step(Command::RaiseRules(RULES)).unwrap();
    pool.run_for(secs(2), |_| failed(10));
    assert!(pool.story.mailbox().queues.fresh.is_empty());
}

/// An outage with restarts of sick workers, a version that rejects everything, and one that works.
fn eventful() -> Story {
    let mut pool = Pool::new(RULES, |mailbox| {
        mailbox.suspect_after = 1;
        mailbox.retry_delay = secs(61);
    });
    pool.story.send(11);
    pool.run_for(secs(80), |call| {
        if call.number == 1 {
            retry_after(secs(70))
        } else {
            failed(10)
        }
    });
    pool.story.send(40);
    update(&mut pool, |call| if call.version == 2 { rejected() } else { done(10) });
    pool.story
}

pub fn story() -> Vec<(Stamp, Command)> {
    eventful().sim.log
}

#[test]
fn a_snapshot_keeps_all_that_is_known_about_failures() {
    let sim = eventful().sim;
    for from in (0..sim.log.len()).step_by(9) {
        sim.replay(from).unwrap();
    }
}

#[test]
fn the_retry_delays_end_only_once_the_new_version_has_replaced_all_workers() {
    let mut pool = Pool::new(RULES, |mailbox| mailbox.retry_delay = secs(3_600));
    pool.story.send(1);
    pool.story.say(1, failed(0).1);
    pool.story.sim.wanted.version = 2;
    pool.apply(|spec| _ = spec.policies.update.insert(at(), UpdatePolicy::default()));
    let is_new = |story: &Story, worker| {
        let process = story.sim.cluster.process(&story.worker(worker));
        process.is_some_and(|process| process.spec.command.args[0] == "2")
    };
    pool.story.advance(ms(100));
    assert!(is_new(&pool.story, 0) != is_new(&pool.story, 1) && pool.story.row().delayed == 1);
    pool.run_until(secs(900), |_| done(10), |story| story.row().delayed == 0);
    assert!(is_new(&pool.story, 0) && is_new(&pool.story, 1) && pool.story.row().delayed == 0);
}
