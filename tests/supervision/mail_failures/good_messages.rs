//! Tests that bad messages do not delay good ones, and that an outage causes few retries.

use pando_protocol::cause::ExitHow;
use pando_protocol::spec::MailboxSpec;
use pando_supervision::RULES;

use super::handlers::*;
use super::*;

/// The case takes at most twice as long as without sickness. Under version 8 it took longer.
fn is_not_slowed(case: impl Fn(Pool) -> Duration) {
    let unhindered = case(Pool::new(RULES, |mailbox| mailbox.suspect_after = 1_000));
    let today = case(Pool::new(RULES, |_| {}));
    let before = case(Pool::new(8, |_| {}));
    println!("{today:?}, without sickness {unhindered:?}, under version 8 {before:?}");
    assert!(today <= unhindered * 2 && before > unhindered * 2);
}

#[test]
fn good_messages_between_failing_ones_run_at_full_speed() {
    for max_crashes in [3, 1] {
        is_not_slowed(|mut pool| {
            pool.story.sim.wanted.mailbox.max_crashes = Some(max_crashes);
            pool.apply(|_| {});
            pool.story.send(700);
            pool.time_until_done(100, |call| match call.number {
                301..=400 => done(50),
                _ => failed(50),
            })
        });
    }
}

#[test]
fn a_good_message_is_not_delayed_by_messages_that_fail_slowly_or_hang() {
    let hung = (
        secs(30),
        WorkerResult::Hung {
            error: "it hung".into(),
        },
    );
    for (bad, outcome) in [(8, failed(10_000)), (12, failed(10_000)), (12, hung)] {
        is_not_slowed(|mut pool| {
            let handler = |call: &Call| if call.number <= bad { outcome.clone() } else { done(100) };
            pool.story.send(bad as usize);
            let mut longest = Duration::ZERO;
            for count in 1..=5 {
                pool.run_for(secs(47), handler);
                pool.story.send(1);
                longest = longest.max(pool.time_until_done(count, handler));
            }
            longest
        });
    }
}

#[test]
fn a_retry_delay_that_the_handler_requests_is_not_lengthened() {
    is_not_slowed(|mut pool| {
        pool.story.send(100);
        pool.time_until_done(100, |call| {
            if call.charged == 0 {
                retry_after(secs(2))
            } else {
                done(10)
            }
        })
    });
}

#[test]
fn ten_scattered_bad_messages_use_up_their_attempts_in_time() {
    is_not_slowed(|mut pool| {
        pool.story.sim.wanted.mailbox.max_attempts = Attempts::Limited(3);
        pool.apply(|_| {});
        (0..10).for_each(|_| pool.story.send(1_000));
        let handler = |call: &Call| {
            if call.number % 1_000 == 37 {
                failed(10)
            } else {
                done(10)
            }
        };
        let took = pool.run_until(secs(600), handler, |story| story.mailbox().messages.is_empty());
        assert_eq!(pool.story.row().dead, 10);
        took
    });
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow; runs with --profile optimized")]
fn an_hour_of_outage_with_a_restart_and_a_new_version_costs_few_attempts_and_no_message() {
    let mut pool = Pool::new(RULES, |_| {});
    (0..10).for_each(|_| pool.story.send(1_000));
    pool.run_for(secs(1_200), |_| failed(10));
    pool.story.change(Change::Restart(at())).unwrap();
    pool.run_for(secs(1_200), |_| failed(10));
    pool.story.sim.wanted.version = 2;
    pool.apply(|_| {});
    pool.run_for(secs(1_200), |_| failed(10));
    let row = pool.story.row();
    println!("{} attempts", row.charged);
    assert!(
        row.dead == 0 && row.charged <= 30_000 && row.blocked.is_some(),
        "{row:?}"
    );
    assert!(pool.time_until_done(10_000, |_| done(10)) < secs(10));
}

#[test]
fn an_outage_with_requested_delays_makes_no_worker_sick_and_one_dead_letter_a_minute() {
    let mut pool = Pool::new(RULES, |mailbox| mailbox.max_attempts = Attempts::Limited(3));
    pool.story.send(100);
    pool.run_for(secs(150), |_| retry_after(secs(1)));
    assert_eq!((pool.sick(), pool.story.row().dead), (0, 3));
    assert!(pool.time_until_done(97, |_| done(10)) < secs(60));
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow; runs with --profile optimized")]
fn ten_poison_messages_among_ten_thousand_cause_thirty_crashes() {
    let mut story = Pool::new(RULES, |_| {}).story;
    (0..10).for_each(|_| story.send(1_000));
    let mut crashes = 0;
    while !story.mailbox().messages.is_empty() && story.sim.now < secs(3_600) {
        for worker in 0..2 {
            match story.holds(worker).first().copied() {
                Some(number) if number % 1_000 == 37 => {
                    story.crash(worker, &[number]);
                    crashes += 1;
                }
                Some(number) => story.done(number),
                None => {}
            }
        }
        story.advance(ms(10));
    }
    assert_eq!((crashes, story.row().dead, story.row().done), (30, 10, 9_990));
}

#[test]
fn one_crash_among_many_failures_does_not_slow_new_messages() {
    let mut pool = Pool::new(RULES, |_| {});
    pool.story.send(300);
    pool.run_for(ms(100), |_| failed(50));
    for worker in 0..2 {
        let number = pool.story.holds(worker)[0];
        pool.story.crash(worker, &[number]);
    }
    pool.run_for(secs(2), |_| failed(50));
    assert!(pool.sick() == 2 && pool.story.mailbox().queues.fresh.is_empty());
}

#[test]
fn a_new_message_prefers_a_healthy_worker_but_a_sick_worker_still_gets_one_to_recover_with() {
    let mut pool = Pool::new(RULES, |_| {});
    pool.story.send(10);
    pool.time_until_done(10, |call| if call.worker == 0 { failed(10) } else { done(10) });
    pool.story.send(1);
    assert_eq!((pool.sick(), pool.story.holder(11)), (1, Some(1)));
    pool.run_for(secs(10), |_| done(10));
    pool.story.send(1);
    pool.time_until_done(12, |_| done(10));
    assert_eq!(pool.sick(), 0);
}

#[test]
fn the_error_of_a_hang_names_the_key_and_the_call() {
    for rules in [8, RULES] {
        let mut story = Pool::new(rules, |_| {}).story;
        story.send(1);
        story.end(0, &[1], ExitHow::Hung(secs(30)));
        let why = story.attempts(1)[0].error_line().to_owned();
        assert_eq!(why.contains("handling_timeout or call progress()"), rules > 8, "{why}");
    }
}

#[test]
fn a_reported_hang_is_charged_to_its_message_alone_which_is_retried_beside_others() {
    for rules in [9, RULES] {
        let mut story = Story::under(rules, &["n1"], pool_of_one());
        story.send(3);
        story.report_hang(0, 1, "the handler hung\n  in line 7");
        assert_eq!([1, 2, 3].map(|number| story.charged(number)), [1, 0, 0]);
        assert_eq!(story.paid(0), 0);
        story.advance(secs(1));
        story.until_ready(0);
        let is_new = rules > 9;
        assert_eq!(story.attempts(1)[0].why.contains("line 7"), is_new);
        assert_eq!(story.holds(0) == [1, 2, 3], is_new);
    }
}

#[test]
fn three_reported_hangs_make_a_dead_letter_and_an_empty_error_still_names_the_hang() {
    let mut story = Story::under(RULES, &["n1"], pool_of_one());
    story.send(1);
    for _ in 0..3 {
        story.report_hang(0, 1, "");
        story.advance(secs(1));
        story.until_ready(0);
    }
    assert_eq!((story.dead(), story.paid(0)), (vec![1], 0));
    assert!(story.attempts(1)[2].error_line().starts_with("hung"));
}

#[test]
fn a_worker_that_exits_after_a_hang_is_not_charged_if_its_handler_has_finished_meanwhile() {
    let mut story = Story::under(RULES, &["n1"], pool_of_one());
    story.end(0, &[], ExitHow::Hung(secs(30)));
    assert_eq!(story.paid(0), 0);
}

fn pool_of_one() -> PoolSettings {
    PoolSettings {
        count: 1,
        mailbox: MailboxSpec::with_long_retries(),
        ..PoolSettings::default()
    }
}
