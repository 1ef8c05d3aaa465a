//! Tests the number of messages that a worker holds if commits are slow.

use std::time::Duration;

use pando_protocol::mail::{Settlement, WorkerResult};
use pando_protocol::session::Observation;
use pando_rules_harness::rules::load::Load;
use pando_rules_harness::rules::specs::{ms, path, written};
use pando_supervision::Command;
use pando_supervision::mail::MOST_AHEAD;

const WORKER: &str = "/t/w";
const PREFETCH: usize = 100;

fn held(load: &Load) -> Vec<u64> {
    let worker = &load.cluster.mail[&path(WORKER)].workers[&path(WORKER)];
    worker.run.as_ref().unwrap().held.keys().copied().collect()
}

/// A worker that has finished up to `most` messages in each of 16 rounds.
fn after_rounds(recorded: Duration, round: Duration, most: usize) -> Load {
    let mut load = Load::new(&[10]);
    load.apply(written("name = 't'", &[("w", "mailbox.prefetch = 100")]));
    load.step(load.ready(WORKER));
    load.step(load.worker_ready(WORKER));
    load.step(Command::NoteCommitTime(recorded));
    load.send(WORKER, 1_200);
    for _ in 0..16 {
        load.advance(round);
        let done = |hand| Settlement {
            hand,
            word: WorkerResult::Done { reply: None },
        };
        let results: Vec<_> = held(&load).into_iter().take(most).map(done).collect();
        let count = results.len();
        load.step(load.report(WORKER, Observation::Settled(results)));
        load.send(WORKER, count);
    }
    load
}

#[test]
fn a_fast_worker_gets_the_whole_buffer_however_long_a_commit_takes() {
    for (commit, round) in [(50, 100), (50, 200), (1_000, 2_000)] {
        let load = after_rounds(ms(commit), ms(round), usize::MAX);
        assert_eq!(
            held(&load).len(),
            PREFETCH + MOST_AHEAD as usize,
            "commits of {commit} ms, rounds of {round}"
        );
    }
}

#[test]
fn the_buffer_cannot_grow_without_a_recorded_commit_time() {
    assert!(held(&after_rounds(Duration::ZERO, ms(100), usize::MAX)).len() < 140);
}

#[test]
fn slow_commits_give_a_slow_worker_only_what_it_finishes_meanwhile() {
    assert_eq!(held(&after_rounds(ms(50), ms(100), 4)).len(), PREFETCH + 10);
    assert_eq!(held(&after_rounds(ms(50), ms(1_000), 1)).len(), PREFETCH);
}
