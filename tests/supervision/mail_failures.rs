//! Workers that report failures: outages, bad messages, and the events about them.

use std::time::Duration;

use pando_protocol::mail::Word;
use pando_protocol::spec::Attempts;
use pando_protocol::view::Verdict;
use pando_supervision::{EventKind, report};
use pando_tests::mail::story::Story;
use pando_tests::rules::specs::ms;

/// The workers run for this many seconds, and fail on the messages for which `fails` is true.
fn work(story: &mut Story, seconds: u32, fails: impl Fn(&Story, u64) -> bool) {
    for _ in 0..seconds * 4 {
        while let Some(number) = (0..3).flat_map(|index| story.holds(index)).min() {
            match fails(story, number) {
                true => story.say(number, Word::Failed { error: "the database is down".into() }),
                false => story.done(number),
            }
        }
        story.advance(ms(250));
    }
}

fn events(story: &Story, kind: EventKind) -> Vec<&str> {
    story.sim.cluster.events.values().filter(|event| event.kind == kind).map(|event| event.text.as_str()).collect()
}

#[test]
fn an_outage_makes_the_workers_sick_and_leaves_no_dead_letters() {
    for (workers, prefetch, attempts, messages) in [(1, 1, 3, 60), (1, 16, 1, 8), (3, 16, 3, 60), (3, 1, 3, 6)] {
        let mut story = Story::new(&["n1"], workers, |mailbox| {
            (mailbox.prefetch, mailbox.max_attempts) = (prefetch, Attempts::Limited(attempts));
        });
        story.send(messages);
        work(&mut story, 30, |_, _| true);
        let row = story.row();
        assert!(row.dead == 0 && row.workers.iter().all(|worker| worker.sick) && row.blocked.is_some(), "{row:?}");
        assert!(row.redelivered < 70 * u64::from(workers), "sick workers are tried slowly: {row:?}");
        assert_eq!(report::tree(&story.sim.cluster, None)[0].verdict, Verdict::Looping);
        let sick = events(&story, EventKind::WorkerSick);
        assert!(sick.len() == workers as usize && sick[0].ends_with("the database is down"), "{sick:?}");
        story.sim.replay(story.sim.log.len() - 1).expect("a snapshot has the same");
        work(&mut story, 2, |_, _| false);
        assert_eq!((story.row().done, story.paid(0)), (messages as u64, 0));
    }
}

#[test]
fn bad_messages_do_not_hide_that_the_worker_has_recovered() {
    let mut story = Story::new(&["n1"], 1, |_| {});
    story.send(8);
    work(&mut story, 30, |_, _| true);
    work(&mut story, 10, |_, number| number != 4);
    assert_eq!((story.row().done, story.row().dead, story.row().workers[0].sick), (1, 7, false));
}

#[test]
fn retries_of_bad_messages_do_not_make_the_worker_sick() {
    let mut story = Story::new(&["n1"], 1, |mailbox| mailbox.retry_delay = Duration::from_secs(1));
    story.send(20);
    work(&mut story, 6, |_, number| number % 2 == 1);
    assert_eq!((story.row().dead, story.row().charged, events(&story, EventKind::WorkerSick).len()), (10, 30, 0));
}

#[test]
fn messages_that_all_need_their_last_attempt_are_done() {
    let mut story = Story::new(&["n1"], 1, |mailbox| mailbox.retry_delay = ms(100));
    story.send(30);
    work(&mut story, 20, |story, number| story.charged(number) < 2);
    assert_eq!(story.row().done, 30);
}

#[test]
fn many_dead_letters_make_few_events_that_count_them_all() {
    for pause in [ms(1), ms(1_500)] {
        let mut story = Story::new(&["n1"], 1, |_| {});
        story.send(200);
        for number in 1..=200 {
            story.say(number, Word::Rejected { error: "no".into() });
            story.advance(pause);
        }
        story.advance(Duration::from_secs(60));
        let texts = events(&story, EventKind::MessageDead);
        let count = |text: &&str| text.split(' ').next().and_then(|count| count.parse().ok()).unwrap_or(1);
        assert!(texts.len() < 25 && texts.iter().map(count).sum::<u32>() == 200, "{texts:#?}");
    }
}
