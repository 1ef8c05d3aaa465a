//! Simulates two workers with long retries, whose handlers take time and run concurrently.

use std::collections::BTreeMap;

use pando_protocol::spec::{MailboxSpec, Recover, RecoverPace, TreeSpec};
use pando_rules_harness::rules::specs::path;
use pando_supervision::next_deadline;

use super::*;

/// Time advances in steps of at least this length, which stands for a commit.
const STEP: Duration = Duration::from_millis(10);

/// One call of a handler.
pub struct Call {
    pub number: u64,
    pub charged: u32,
    pub worker: u32,
    pub version: u32,
    /// The cluster time at which the worker's run began.
    pub run_since: Duration,
}

/// How long a handler takes, and what it reports then.
pub type Outcome = (Duration, WorkerResult);

pub fn done(millis: u64) -> Outcome {
    (ms(millis), WorkerResult::Done { reply: None })
}

pub fn failed(millis: u64) -> Outcome {
    (
        ms(millis),
        WorkerResult::Failed {
            error: "it is down".into(),
        },
    )
}

pub fn retry_after(after: Duration) -> Outcome {
    (
        STEP,
        WorkerResult::RetryAfter {
            error: "later".into(),
            after,
        },
    )
}

pub fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

pub struct Pool {
    pub story: Story,
    /// When each running handler ends and what it reports, by its worker and delivery.
    running: BTreeMap<(u32, u64), Outcome>,
}

impl Pool {
    /// Rules before version 9 lack the key `recover`.
    pub fn new(rules: u32, edit: impl FnOnce(&mut MailboxSpec)) -> Self {
        let mut wanted = PoolSettings {
            count: 2,
            mailbox: MailboxSpec::with_long_retries(),
            ..PoolSettings::default()
        };
        edit(&mut wanted.mailbox);
        let mut story = Story::under(rules, &["n1"], wanted);
        story.sim.checks = false;
        let mut pool = Self {
            story,
            running: BTreeMap::new(),
        };
        pool.apply(|_| {});
        pool
    }

    pub fn apply(&mut self, edit: impl FnOnce(&mut TreeSpec)) {
        let mut spec = self.story.sim.spec();
        if self.story.sim.cluster.head.rules >= 9 {
            spec.policies
                .recover
                .insert(path("/w"), Recover::After(RecoverPace::default()));
        }
        edit(&mut spec);
        self.story.change(Change::Apply(spec)).expect("it is applied");
    }

    pub fn run_for(&mut self, time: Duration, handler: impl Fn(&Call) -> Outcome) {
        self.run_until(time, handler, |_| false);
    }

    /// The time until so many messages are done in all, but at most ten minutes.
    pub fn time_until_done(&mut self, count: u64, handler: impl Fn(&Call) -> Outcome) -> Duration {
        self.run_until(secs(600), handler, |story| story.mailbox().counters.done >= count)
    }

    /// Runs the handlers until the goal or the limit is reached, and returns how long that took.
    pub fn run_until(
        &mut self,
        limit: Duration,
        handler: impl Fn(&Call) -> Outcome,
        goal: impl Fn(&Story) -> bool,
    ) -> Duration {
        let began = self.story.sim.now;
        while self.story.sim.now < began + limit && !goal(&self.story) {
            self.start_handlers(&handler);
            let now = self.story.sim.now;
            let ends = self.running.values().map(|(end, _)| *end);
            let next = ends
                .chain(next_deadline(&self.story.sim.cluster))
                .fold(now + secs(1), Duration::min);
            self.story.advance(next.saturating_sub(now).max(STEP));
            self.report_results();
        }
        pando_rules_harness::invariants::check(&self.story.sim.cluster).expect("the invariants hold");
        self.story.sim.now - began
    }

    fn start_handlers(&mut self, handler: impl Fn(&Call) -> Outcome) {
        let story = &self.story;
        let mut earlier = std::mem::take(&mut self.running);
        for (path, known) in &story.mailbox().workers {
            let worker = path.name().parse().expect("an index");
            for (delivery, number) in known.run.iter().flat_map(|run| &run.held).take(16) {
                let outcome = earlier.remove(&(worker, *delivery)).unwrap_or_else(|| {
                    let spec = &story.sim.cluster.process(path).expect("it exists").spec;
                    let (time, word) = handler(&Call {
                        number: *number,
                        charged: story.charged(*number),
                        worker,
                        version: spec.command.args[0].parse().expect("a version"),
                        run_since: story.sim.cluster.run(path).expect("it runs").since,
                    });
                    (story.sim.now + time, word)
                });
                self.running.insert((worker, *delivery), outcome);
            }
        }
    }

    fn report_results(&mut self) {
        let now = self.story.sim.now;
        let machine = self.story.sim.machines.values_mut().next().expect("there is a node");
        let mut results = Vec::new();
        for (&(_, hand), (_, word)) in self.running.iter().filter(|(_, (end, _))| *end <= now) {
            for worker in machine.workers.values_mut() {
                worker.holds.remove(&hand);
            }
            results.push(Settlement {
                hand,
                word: word.clone(),
            });
        }
        if !results.is_empty() {
            machine.runner.say(Observation::Settled(results));
            self.story.settle();
        }
    }

    pub fn sick(&self) -> usize {
        self.story
            .mailbox()
            .workers
            .values()
            .filter(|worker| worker.is_sick())
            .count()
    }
}
