//! Tests outages and poison messages with long retries.

use pando_protocol::mail::Treatment;
use pando_protocol::spec::MailboxSpec;

use super::*;

fn pool(workers: u32) -> Story {
    Story::new(&["n1", "n2", "n3"], workers, |mailbox| {
        *mailbox = MailboxSpec::with_long_retries();
    })
}

/// The workers run for a second.
fn second(story: &mut Story, fails: impl Fn(u64) -> bool) {
    while let Some(number) = (0..story.sim.wanted.count).flat_map(|index| story.holds(index)).min() {
        match fails(number) {
            true => story.say(
                number,
                WorkerResult::Failed {
                    error: "the database is down".into(),
                },
            ),
            false => story.done(number),
        }
    }
    story.advance(ms(1_000));
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow; runs with --profile optimized")]
fn an_outage_makes_no_dead_letter_and_work_continues_within_two_minutes() {
    // The numbers are the workers, the messages that come together, the seconds between them, the seconds of the outage,
    // and that every so many messages need the database.
    for (workers, batch, pause, outage, every) in [
        (20, 6, 1, 10, 1),
        (3, 1, 10, 300, 1),
        (3, 4, 1, 20, 2),
        (3, 200, 300, 300, 1),
        (3, 1, 300, 3_600, 2),
    ] {
        let mut story = pool(workers);
        for now in 0..outage {
            if now % pause == 0 {
                story.send(batch);
            }
            second(&mut story, |number| (number - 1) % every == 0);
        }
        (0..120).for_each(|_| second(&mut story, |_| false));
        let row = story.row();
        assert!(row.charged > 0 && (row.dead, row.done) == (0, row.enqueued), "{row:?}");
    }
}

#[test]
fn crashes_and_hangs_skip_the_retry_delay_and_three_of_them_make_a_dead_letter() {
    let mut story = pool(1);
    story.set(|wanted| wanted.mailbox.retry_delay = Duration::from_secs(3_600));
    story.send(1);
    for _ in 0..4 {
        second(&mut story, |_| true);
        assert_eq!(story.holder(1), None);
        story
            .change(Change::TreatWaiting {
                of: at(),
                numbers: vec![1],
                treatment: Treatment::Retry,
            })
            .unwrap();
    }
    story.say(
        1,
        WorkerResult::Hung {
            error: "it hung".into(),
        },
    );
    crash_for(&mut story, 10);
    assert_eq!((story.charged(1), story.paid(0)), (4 + 3, 0));
    assert!(story.mailbox().dead[&1].why.starts_with("it crashed or hung 3 times"));
}

#[test]
fn max_attempts_also_limits_crashes_and_the_letter_names_the_last_error() {
    let mut story = pool(1);
    story.set(|wanted| wanted.mailbox.max_attempts = Attempts::Limited(2));
    story.send(1);
    story.crash(0, &[1]);
    story.until_ready(0);
    story.say(
        1,
        WorkerResult::Failed {
            error: "ValueError: no\nTraceback".into(),
        },
    );
    assert!(
        story.mailbox().dead[&1]
            .why
            .ends_with("allows no more; the last error: ValueError: no")
    );
}

#[test]
fn explain_says_why_a_worker_is_sick() {
    let mut story = pool(1);
    story.send(5);
    second(&mut story, |_| true);
    let now = report::explain(&story.sim.cluster, &story.worker(0)).unwrap().now;
    assert!(
        now.contains("it is sick") && now.ends_with("the database is down"),
        "{now}"
    );
}
