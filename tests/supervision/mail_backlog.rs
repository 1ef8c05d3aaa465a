//! Tests retries while a backlog keeps the buffers of fast workers full.

use pando_protocol::mail::WorkerResult;
use pando_protocol::spec::Attempts;
use pando_rules_harness::mail::story::Story;
use pando_rules_harness::rules::specs::ms;

const PREFETCH: u32 = 2;

/// One worker on each node, which is fast enough to have a buffer. More messages wait.
fn fast_pool(nodes: &[&str], backlog: usize) -> Story {
    let mut story = Story::new(nodes, nodes.len() as u32, |mailbox| {
        (mailbox.prefetch, mailbox.retry_delay) = (PREFETCH, ms(50));
    });
    story.send(backlog);
    work(&mut story, 20, |_| false);
    assert!(story.holds(0).len() > PREFETCH as usize + 2, "{:?}", story.holds(0));
    story
}

/// In each round, every worker settles the message that it has held longest.
fn work(story: &mut Story, rounds: u32, fails: impl Fn(u64) -> bool) {
    for _ in 0..rounds {
        let runs = story
            .mailbox()
            .workers
            .values()
            .filter_map(|worker| worker.run.as_ref());
        for number in runs
            .filter_map(|run| run.held.values().next().copied())
            .collect::<Vec<_>>()
        {
            match fails(number) {
                true => story.say(
                    number,
                    WorkerResult::Failed {
                        error: "a bad order".into(),
                    },
                ),
                false => story.done(number),
            }
        }
        story.advance(ms(5));
    }
}

fn assert_done_before_the_backlog(story: &Story, number: u64) {
    assert!(
        story.mailbox().messages.get(number).is_none(),
        "{number} still waits: {:?}",
        story.row()
    );
    assert!(story.row().waiting > 0 && story.dead().is_empty(), "{:?}", story.row());
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow; runs with --profile optimized")]
fn scattered_failing_messages_in_a_backlog_become_dead_letters_and_make_no_worker_sick() {
    let mut story = fast_pool(&["n1"], 450);
    work(&mut story, 550, |number| number % 40 == 0);
    let row = story.row();
    assert_eq!((row.done, row.dead, row.workers[0].sick), (439, 11, false));
}

#[test]
fn a_message_that_crashed_its_worker_does_not_wait_for_the_backlog() {
    let mut story = fast_pool(&["n1"], 200);
    let number = story.holds(0)[0];
    story.crash(0, &[number]);
    work(&mut story, 100, |_| false);
    assert_done_before_the_backlog(&story, number);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow; runs with --profile optimized")]
fn a_trial_does_not_wait_for_the_backlog() {
    let mut story = fast_pool(&["n1", "n2"], 800);
    let number = story.holds(0)[0];
    story.lose(&story.node_of(0));
    work(&mut story, 300, |_| false);
    assert_done_before_the_backlog(&story, number);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow; runs with --profile optimized")]
fn endless_retries_hold_up_neither_new_messages_nor_other_retries() {
    let mut story = fast_pool(&["n1"], 500);
    story.set(|wanted| (wanted.mailbox.max_attempts, wanted.mailbox.retry_delay) = (Attempts::Unlimited, ms(10)));
    let fails = |number| [40, 44, 48].contains(&number);
    work(&mut story, 300, fails);
    assert!(story.row().charged > 15 && story.row().done > 250, "{:?}", story.row());
    let number = story.holds(0)[0];
    story.say(
        number,
        WorkerResult::Failed {
            error: "bad luck".into(),
        },
    );
    work(&mut story, 30, fails);
    assert_done_before_the_backlog(&story, number);
}
