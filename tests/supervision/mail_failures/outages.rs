//! Tests that an outage turns no good message into a dead letter if the workers need their dependency to get ready.

use pando_protocol::cause::ExitHow;
use pando_protocol::mail::{NewMessage, Treatment};
use pando_protocol::spec::{MailboxSpec, Recover, RecoverPace, WhenSpent};
use pando_rules_harness::rules::specs::path;
use pando_rules_harness::rules::stored::stored;
use pando_supervision::desired::Local;
use pando_supervision::{Command, RULES, Stamp};

use super::handlers::*;
use super::*;

/// How a worker fares with a message while its dependency is away.
#[derive(Debug, Clone, Copy)]
enum Harm {
    Crash,
    /// The node ends the run after the worker has reported the hang.
    HangWithExit,
    /// The worker cancels the handler, and its run lives on.
    CancelledHang,
}

const HARMS: [Harm; 3] = [Harm::Crash, Harm::HangWithExit, Harm::CancelledHang];

fn pool(rules: u32, count: u32) -> Story {
    let wanted = PoolSettings {
        count,
        mailbox: MailboxSpec::with_long_retries(),
        ..PoolSettings::default()
    };
    Story::under(rules, &["n1"], wanted)
}

/// Sets whether new runs fail their readiness check.
fn set_away(story: &mut Story, is_away: bool) {
    story.sim.health.is_dependency_away = is_away;
    story.settle();
}

fn harm(story: &mut Story, number: u64, how: Harm) {
    let worker = story.holder(number).expect("it is held");
    match how {
        Harm::Crash => story.crash(worker, &[number]),
        Harm::HangWithExit => story.report_hang(worker, number, "it hung"),
        Harm::CancelledHang => story.say(
            number,
            WorkerResult::Hung {
                error: "it hung".into(),
            },
        ),
    }
    story.advance(ms(200));
}

/// A pool of four in an outage. Its first message has one attempt left, at least one worker is starting, and at least
/// one has not noticed the outage.
fn after_two_attempts(rules: u32, how: Harm) -> Story {
    let mut story = pool(rules, 4);
    set_away(&mut story, true);
    story.crash(3, &[]);
    story.send(1);
    harm(&mut story, 1, how);
    harm(&mut story, 1, how);
    story
}

#[test]
fn the_last_attempt_waits_for_a_run_that_has_become_ready_since_the_crash_or_hang() {
    for how in HARMS {
        assert!(after_two_attempts(9, how).holder(1).is_some(), "{how:?}");
        let mut story = after_two_attempts(RULES, how);
        story.advance(secs(300));
        assert_eq!((story.holder(1), story.charged(1)), (None, 2), "{how:?}");
        assert!(
            story
                .row()
                .blocked
                .is_some_and(|why| why.contains("gets ready or succeeds"))
        );
        story.sim.replay(story.sim.log.len() - 1).unwrap();
        set_away(&mut story, false);
        story.done(1);
    }
}

#[test]
fn a_worker_also_gets_a_last_attempt_after_one_success_or_ten_minutes_of_readiness() {
    for how in HARMS {
        let mut story = after_two_attempts(RULES, how);
        story.send(1);
        let worker = story.holder(2);
        story.done(2);
        assert_eq!(story.holder(1), worker);

        let mut story = after_two_attempts(RULES, how);
        story.advance(secs(599));
        assert_eq!(story.holder(1), None);
        story.advance(secs(1));
        story.done(1);
    }
}

#[test]
fn any_worker_may_get_the_last_attempt_of_a_message_once_no_worker_is_starting() {
    let mut story = after_two_attempts(RULES, Harm::Crash);
    story.sim.checks = false; // The model does not know stops by an operator.
    for worker in 0..4 {
        let path = story.worker(worker);
        if story.mailbox().workers[&path].run.is_none() {
            assert_eq!(story.holder(1), None);
            story.change(Change::Stop(path)).unwrap();
        }
    }
    story.done(1);
}

#[test]
fn pando_mailbox_retry_does_not_end_the_wait_of_a_last_attempt() {
    let mut story = after_two_attempts(RULES, Harm::Crash);
    let (of, numbers, treatment) = (at(), vec![1], Treatment::Retry);
    story.change(Change::TreatWaiting { of, numbers, treatment }).unwrap();
    story.advance(secs(60));
    assert_eq!(story.holder(1), None);
}

#[test]
fn other_messages_pass_a_waiting_last_attempt_except_the_later_ones_of_its_key() {
    let mut story = pool(RULES, 4);
    story.sim.checks = false; // The model does not know keys.
    let send = |story: &mut Story, key: &str| {
        let message = NewMessage::of("x").with_key(key);
        story.change(Change::send(at(), vec![message], None)).unwrap();
    };
    set_away(&mut story, true);
    send(&mut story, "a");
    (0..2).for_each(|_| harm(&mut story, 1, Harm::Crash));
    send(&mut story, "a");
    send(&mut story, "b");
    assert_eq!(
        [1, 2, 3].map(|number| story.holder(number).is_some()),
        [false, false, true]
    );
}

#[test]
fn a_run_that_passes_its_repeated_readiness_check_again_gets_the_last_attempt() {
    let mut story = pool(RULES, 1);
    story.sim.checks = false;
    let keys = "count = 1\nmailbox = {}\nready = { exec = ['true'], every = '1s' }";
    let spec = stored("name = 'w'\nedition = 2", &[("p", keys)]);
    story.change(Change::Apply(spec)).unwrap();
    story.advance(secs(60));
    let recheck = |story: &mut Story, failure: Option<&str>| {
        let path = story.worker(0);
        let observation = Observation::Rechecked {
            incarnation: story.sim.cluster.run(&path).unwrap().incarnation,
            path,
            failure: failure.map(Into::into),
        };
        story.sim.machines.values_mut().next().unwrap().runner.say(observation);
        story.advance(secs(1));
    };
    story.send(1);
    harm(&mut story, 1, Harm::CancelledHang);
    recheck(&mut story, Some("the database is down"));
    harm(&mut story, 1, Harm::CancelledHang);
    assert_eq!(story.holder(1), None);
    recheck(&mut story, None);
    assert_eq!(story.holder(1), Some(0));
}

#[test]
fn a_message_that_was_only_one_of_several_in_a_crash_does_not_wait_for_a_newly_ready_run() {
    let mut story = pool(RULES, 3);
    story.sim.checks = false;
    story.set(|wanted| wanted.mailbox.max_crashes = Some(1));
    story.send(6);
    let suspects = story.holds(0);
    for number in [story.holds(1), story.holds(2)].concat() {
        story.done(number);
    }
    story.advance(secs(1));
    set_away(&mut story, true);
    story.crash(2, &[]);
    story.crash(0, &suspects);
    story.change(Change::Stop(story.worker(0))).unwrap();
    assert_eq!(story.holds(1), suspects[..1]);
}

#[test]
fn a_worker_that_connects_before_it_is_ready_gets_no_last_attempt() {
    let mut story = pool(RULES, 1);
    story.sim.health.connects_early = true;
    set_away(&mut story, true);
    story.send(1);
    harm(&mut story, 1, Harm::Crash);
    harm(&mut story, 1, Harm::Crash);
    story.advance(secs(900));
    assert_eq!(story.holder(1), None);
    set_away(&mut story, false);
    story.done(1);
}

#[test]
fn without_max_crashes_the_last_attempt_after_a_hang_waits_too() {
    let mut story = Story::new(&["n1"], 3, |mailbox| mailbox.max_attempts = Attempts::Limited(2));
    set_away(&mut story, true);
    story.send(1);
    harm(&mut story, 1, Harm::HangWithExit);
    story.advance(secs(60));
    assert_eq!(story.holder(1), None);
    set_away(&mut story, false);
    story.done(1);
}

#[test]
fn one_poison_message_is_dead_within_a_second_even_beside_a_long_job() {
    for how in HARMS {
        for (workers, has_long_job) in [(1, false), (3, false), (2, true)] {
            let mut story = pool(RULES, workers);
            story.set(|wanted| wanted.mailbox.prefetch = 1);
            story.send(1 + usize::from(has_long_job));
            (0..3).for_each(|_| harm(&mut story, 1, how));
            assert_eq!(story.dead(), [1]);
        }
    }
}

/// Three workers get a message every second for six minutes, and finish each within half a second. While the
/// dependency is away, they exit on a message or at their start. Returns the number of dead letters.
fn dead_after(rules: u32, is_away: impl Fn(u64) -> bool) -> usize {
    let mut story = pool(rules, 3);
    story.sim.checks = false;
    story.sim.wanted.intensity = budget(5, 60);
    let mut spec = story.sim.spec();
    spec.policies.when_spent.insert(path("/w"), WhenSpent::Hold);
    spec.policies
        .recover
        .insert(path("/w"), Recover::After(RecoverPace::default()));
    story.change(Change::Apply(spec)).unwrap();
    for tick in 0..2 * 480 {
        let is_away = tick < 2 * 360 && is_away(tick / 2);
        set_away(&mut story, is_away);
        if tick % 2 == 0 && tick < 2 * 360 {
            story.send(1);
        }
        if is_away {
            for worker in 0..3 {
                if let Some(number) = story.holds(worker).first().copied() {
                    story.crash(worker, &[number]);
                }
            }
            let sim = &mut story.sim;
            let machine = sim.machines.values_mut().next().expect("there is a node");
            for run in machine.runner.in_state(Local::Running) {
                if !machine.workers.contains_key(&run) {
                    machine.end(run, ExitHow::Code(1), sim.now, &mut sim.copies);
                }
            }
        } else {
            story.all_done();
        }
        story.advance(ms(500));
    }
    pando_rules_harness::invariants::check(&story.sim.cluster).unwrap();
    assert!(story.mailbox().messages.is_empty(), "{:?}", story.row());
    story.dead().len()
}

#[test]
fn no_good_message_dies_in_a_short_a_long_or_a_repeated_outage() {
    let outages: [fn(u64) -> bool; 3] = [
        |second| (10..18).contains(&second),
        |second| (10..310).contains(&second),
        |second| second % 30 >= 25,
    ];
    assert!(dead_after(9, outages[0]) > 0);
    assert_eq!(outages.map(|is_away| dead_after(RULES, is_away)), [0; 3]);
}

/// The minutes between the dead letters of a worker that fails on everything for 40 minutes.
fn minutes_between_deaths(story: &mut Story, mut fail: impl FnMut(&mut Story, u64)) -> Vec<u64> {
    let began = story.sim.now;
    while story.sim.now < began + secs(2_400) {
        match story.holds(0).first().copied() {
            Some(number) => fail(story, number),
            None => story.advance(secs(2)),
        }
    }
    let mut times = Vec::from_iter(story.mailbox().dead.values().map(|letter| letter.at));
    times.retain(|at| *at >= began);
    times.sort_unstable();
    times
        .windows(2)
        .map(|two| ((two[1] - two[0]).as_secs() + 30) / 60)
        .collect()
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow; runs with --profile optimized")]
fn the_interval_between_last_attempts_doubles_only_after_crashes_and_hangs() {
    let sick_pool = |rules| {
        let mut story = pool(rules, 1);
        story.set(|wanted| (wanted.mailbox.max_attempts, wanted.mailbox.prefetch) = (Attempts::Limited(3), 1));
        story.send(15);
        story
    };
    for how in HARMS {
        let minutes = minutes_between_deaths(&mut sick_pool(RULES), |story, number| harm(story, number, how));
        assert_eq!(minutes, [1, 2, 4, 8, 10, 10], "{how:?}");
    }
    let crash = |story: &mut Story, number| harm(story, number, Harm::Crash);
    assert_eq!(minutes_between_deaths(&mut sick_pool(9), crash), [1; 14]);
    let fail = |story: &mut Story, number| story.say(number, failed(0).1);
    assert_eq!(minutes_between_deaths(&mut sick_pool(RULES), fail), [1; 14]);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow; runs with --profile optimized")]
fn a_success_or_a_new_version_resets_the_interval_between_last_attempts() {
    for is_deploy in [false, true] {
        let mut story = pool(RULES, 1);
        story.set(|wanted| wanted.mailbox.prefetch = 1);
        story.send(12);
        minutes_between_deaths(&mut story, |story, number| harm(story, number, Harm::Crash));
        assert!(story.row().blocked.is_some_and(|why| why.contains("next last attempt")));
        if is_deploy {
            story.set(|wanted| wanted.version = 2);
            story.until_ready(0);
        } else {
            story.send(1);
        }
        story.all_done();
        assert_eq!((story.row().waiting, story.mailbox().crash_ration.given), (0, 0));
    }
}

#[test]
fn a_last_attempt_does_not_wait_for_a_busy_worker_beside_an_idle_one() {
    for rules in [9, RULES] {
        let mut story = pool(rules, 2);
        story.set(|wanted| (wanted.mailbox.max_attempts, wanted.mailbox.prefetch) = (Attempts::Limited(3), 1));
        story.send(2);
        for _ in 0..2 {
            story.say(2, failed(0).1);
            story.advance(secs(3));
        }
        assert_eq!(story.holder(2).is_some(), rules > 9);
    }
}

#[test]
fn a_good_message_that_fails_once_overtakes_the_retries_of_bad_ones() {
    for rules in [9, RULES] {
        let mut pool = Pool::new(rules, |_| {});
        let handler = |call: &Call| {
            if call.number > 600 && call.charged > 0 {
                done(10)
            } else {
                failed(10)
            }
        };
        pool.story.send(600);
        pool.run_for(secs(10), handler);
        pool.story.send(1);
        pool.run_for(secs(3), handler);
        assert_eq!(pool.story.row().done, u64::from(rules > 9));
    }
}

#[test]
fn stored_tracebacks_are_shortened_so_that_half_of_max_bytes_remains_for_messages() {
    let error = format!(
        "Traceback (most recent call last):\n{}OSError: refused",
        "  a frame\n".repeat(400)
    );
    for rules in [9, RULES] {
        let mut story = pool(rules, 1);
        story.set(|wanted| wanted.mailbox.max_bytes = 200_000);
        story.send(80);
        for number in 1..=80 {
            story.say(number, WorkerResult::Failed { error: error.clone() });
        }
        assert_eq!(story.row().bytes < 150_000, rules > 9);
        assert_eq!(story.attempts(80)[0].why == "OSError: refused", rules > 9);
        assert_eq!(story.attempts(1)[0].why, error);
    }
}

/// A log that reaches the rules for messages in an outage.
pub fn story() -> Vec<(Stamp, Command)> {
    let mut story = after_two_attempts(RULES, Harm::Crash);
    story.advance(secs(30));
    set_away(&mut story, false);
    story.done(1);
    story.sim.checks = false;
    story.sim.wanted.count = 1;
    story.sim.wanted.mailbox.prefetch = 1;
    story.sim.wanted.mailbox.max_bytes = 20_000;
    let mut spec = story.sim.spec();
    spec.policies
        .recover
        .insert(path("/w"), Recover::After(RecoverPace::default()));
    story.change(Change::Apply(spec)).unwrap();
    story.send(1);
    for _ in 0..7 {
        story.say(
            2,
            WorkerResult::Failed {
                error: "x".repeat(4_000),
            },
        );
        story.advance(secs(90));
        story.until_ready(0);
    }
    story.done(2);
    story.send(7);
    for _ in 0..40 {
        match story.holds(0).first().copied() {
            Some(number) => harm(&mut story, number, Harm::CancelledHang),
            None => story.advance(secs(30)),
        }
    }
    story.sim.log
}
