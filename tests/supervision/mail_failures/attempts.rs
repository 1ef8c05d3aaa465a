//! Tests what is charged to a message, when it is retried, and when it becomes a dead letter.

use pando_protocol::cause::ExitHow;
use pando_protocol::mail::{Letters, NewMessage};
use pando_protocol::spec::MailboxSpec;
use pando_protocol::spec::Signal;
use pando_supervision::next_deadline;

use super::handlers::secs;
use super::*;
use crate::results::{failed, rejected};

/// A pool on three nodes with long retries.
pub fn pool(workers: u32, edit: impl FnOnce(&mut MailboxSpec)) -> Story {
    let mut story = Story::new(&["n1", "n2", "n3"], workers, |mailbox| {
        *mailbox = MailboxSpec::with_long_retries();
        edit(mailbox);
    });
    story.sim.checks = false;
    story
}

/// Lets time pass until the goal is reached, and returns how long that took.
#[track_caller]
pub fn wait_until(story: &mut Story, goal: impl Fn(&Story) -> bool) -> Duration {
    let began = story.sim.now;
    while !goal(story) {
        assert!(story.sim.now < began + secs(900), "{:?}", story.row());
        let next = next_deadline(&story.sim.cluster).unwrap_or(Duration::MAX);
        story.advance(next.saturating_sub(story.sim.now).clamp(ms(1), ms(250)));
    }
    story.sim.now - began
}

#[track_caller]
pub fn wait_for(story: &mut Story, number: u64) -> Duration {
    wait_until(story, |story| {
        story.row().in_flight > 0 && story.holder(number).is_some()
    })
}

/// Waits until a worker holds the message, and crashes that worker on it.
#[track_caller]
pub fn crash_on(story: &mut Story, number: u64) {
    wait_for(story, number);
    story.crash(story.holder(number).unwrap(), &[number]);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow; runs with --profile optimized")]
fn the_retry_delay_doubles_up_to_64_times_its_value_and_100_attempts_take_about_110_minutes() {
    let mut story = pool(1, |_| {});
    story.send(1);
    for failures in 0..99 {
        story.say(1, failed("down"));
        let (delay, waited) = (secs(1 << failures.min(6)), wait_for(&mut story, 1));
        assert!(
            (delay..=delay * 5 / 4 + ms(1)).contains(&waited),
            "{failures} {waited:?}"
        );
    }
    story.say(1, failed("down"));
    assert_eq!(story.dead(), [1]);
    assert!((105..116).contains(&(story.sim.now.as_secs() / 60)));
}

#[test]
fn without_limits_a_crash_waits_for_the_retry_delay_and_the_message_stays_until_it_is_purged() {
    let mut story = pool(1, |mailbox| {
        (mailbox.max_attempts, mailbox.max_crashes) = (Attempts::Unlimited, None);
    });
    story.send(1);
    for crashes in 0..8 {
        story.crash(0, &[1]);
        assert!(wait_for(&mut story, 1) >= secs(1 << crashes.min(6)));
    }
    story.crash(0, &[1]);
    story.change(Change::PurgeWaiting(at())).unwrap();
    assert_eq!((story.row().charged, story.mailbox().count()), (9, 0));
}

#[test]
fn lowering_either_limit_makes_dead_letters_only_of_the_messages_past_it_and_raising_it_revives_none() {
    let mut story = pool(1, |mailbox| mailbox.retry_delay = secs(3_600));
    for (number, crashes) in [(1, 2), (2, 1), (3, 0)] {
        story.send(1);
        (0..crashes).for_each(|_| crash_on(&mut story, number));
        wait_for(&mut story, number);
        story.say(number, failed("down"));
    }
    for (attempts, crashes, dead) in [(4, 3, 0), (3, 3, 1), (2, 3, 2), (100, 2, 1), (100, 1, 2)] {
        let mut story = story.clone();
        for (attempts, crashes) in [(attempts, crashes), (100, 3)] {
            story.set(|wanted| {
                wanted.mailbox.max_attempts = Attempts::Limited(attempts);
                wanted.mailbox.max_crashes = Some(crashes);
            });
            assert_eq!(story.dead(), Vec::from_iter(1..=dead), "{attempts} {crashes}");
        }
    }
}

#[test]
fn a_dead_letter_counts_towards_both_limits_of_its_mailbox_until_it_is_purged() {
    for (max_messages, max_bytes) in [(1, 1 << 20), (100, 10_000)] {
        let mut story = pool(1, |mailbox| {
            (mailbox.max_messages, mailbox.max_bytes) = (max_messages, max_bytes);
        });
        let send = || Change::send(at(), vec![NewMessage::of(vec![b'x'; 6_000])], None);
        story.change(send()).unwrap();
        story.say(1, rejected());
        story.advance(secs(30 * 86_400));
        story.change(send()).expect_err("the mailbox is full");
        let (from, letters) = (at(), Letters::default());
        story.change(Change::PurgeDead { from, letters }).unwrap();
        story.change(send()).unwrap();
    }
}

#[test]
fn an_exit_with_any_code_or_signal_is_charged_to_the_only_started_message_and_the_history_names_it() {
    for how in [
        ExitHow::Code(0),
        ExitHow::Code(3),
        ExitHow::Signal(Signal::TERM),
        ExitHow::Signal(Signal::KILL),
        ExitHow::Hung(secs(30)),
    ] {
        let mut story = pool(1, |_| {});
        story.send(2);
        let case = format!("{how:?}");
        story.end(0, &[2], how);
        assert_eq!((story.charged(1), story.charged(2), story.paid(0)), (0, 1, 0), "{case}");
        let history = report::history(&story.sim.cluster, &story.worker(0)).unwrap();
        assert!(history[0].payer.contains("message #2 of /w/p"), "{history:?}");
    }
}

#[test]
fn messages_that_were_not_started_are_suspects_only_if_the_crashed_worker_had_room_for_another() {
    for (concurrency, charged, suspects) in [(1, 1, 0), (2, 0, 3)] {
        let mut story = pool(1, |_| {});
        story.sim.health.at_once = concurrency;
        story.change(Change::Restart(at())).unwrap();
        story.send(3);
        wait_for(&mut story, 3);
        story.crash(0, &[1]);
        assert_eq!(
            (story.row().charged, story.mailbox().counters.several),
            (charged, suspects)
        );
    }
}

#[test]
fn after_a_normal_exit_a_worker_without_starts_first_retries_its_message_alone_and_uncharged() {
    let mut story = pool(1, |_| {});
    story.sim.health.starts = false;
    story.change(Change::Restart(at())).unwrap();
    story.send(3);
    wait_for(&mut story, 1);
    story.done(1);
    story.exit(0, &[2], 0);
    story.until_ready(0);
    assert_eq!((story.holds(0), story.row().charged, story.paid(0)), (vec![2], 0, 0));
}

#[test]
fn a_worker_whose_last_message_failed_gets_new_messages_before_retries() {
    let mut story = pool(1, |mailbox| {
        (mailbox.prefetch, mailbox.retry_delay) = (1, Duration::ZERO);
    });
    story.send(3);
    story.say(1, failed("down"));
    assert_eq!(story.holds(0), [2]);
    story.advance(secs(1));
    story.done(2);
    assert_eq!(story.holds(0), [1], "after a success, the oldest goes first");
}

#[test]
fn only_the_first_ten_dead_letters_of_a_series_get_an_event_each() {
    let mut story = pool(1, |_| {});
    story.send(13);
    (1..=13).for_each(|number| story.say(number, rejected()));
    story.advance(secs(60));
    let texts = events(&story, EventKind::MessageDead);
    assert_eq!(texts.len(), 11);
    assert!(texts[9].starts_with("message #10 ") && texts[10].starts_with("3 more messages"));
}
