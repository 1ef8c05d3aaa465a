//! Decides which workers of a mailbox go to sleep, and which wake. See `docs/sleep-and-rates.md`.
//!
//! The decision follows the deliveries of the same log entry. So no worker could take a message that is still due, and
//! no delivery can race with a sleep. `tree/sleep.rs` stops and starts the workers.

use std::time::Duration;

use pando_protocol::ids::Path;
use pando_protocol::spec::SleepSpec;

use super::context::Mail;
use super::last_attempts::{awaits_ready_run, has_coming_worker};
use super::rate::has_turn;
use super::{Mailbox, Queues, Worker};
use crate::state::cluster::{Cluster, DownReason, Stage};
use crate::state::index::SleepingPool;
use crate::state::queries::goes_on;
use crate::state::rollouts::ReplacementStage;
use crate::state::sleep::LONGEST_WAKING;
use crate::state::subtree::within;

/// Messages wake further workers once they have waited this long.
const WAKE_AFTER: Duration = Duration::from_millis(500);
/// This many workers wake even while all others fail, because the first may be broken alone.
pub(super) const AWAKE_DESPITE_FAILURES: usize = 2;

/// What must happen to the workers of a mailbox.
#[derive(Default)]
pub(crate) struct SleepPlan {
    pub to_wake: Vec<Path>,
    /// The worker that wakes only to show that its version works.
    pub trial: Option<Path>,
    pub to_sleep: Vec<Path>,
    /// When the mere passing of time may change this plan.
    review_at: Option<Duration>,
}

impl Mail<'_> {
    /// Plans who sleeps and wakes, and sets the timer for the next plan. The indexes must be up to date.
    pub fn plan_sleep(&mut self, at: &Path) -> SleepPlan {
        let plan = Planner::of(self.cluster, at).map(Planner::plan).unwrap_or_default();
        if let Some(time) = plan.review_at {
            self.advance_timer(at, time);
        }
        // A supervisor that stops does not touch the mailbox, so the timer must not depend on it.
        if goes_on(self.cluster, at) {
            plan
        } else {
            SleepPlan::default()
        }
    }
}

struct Planner<'c> {
    cluster: &'c Cluster,
    at: &'c Path,
    mailbox: &'c Mailbox,
    pool: &'c SleepingPool,
    sleep: SleepSpec,
    plan: SleepPlan,
}

impl<'c> Planner<'c> {
    fn of(cluster: &'c Cluster, at: &'c Path) -> Option<Self> {
        let mailbox = cluster.mailbox(at).filter(|mailbox| mailbox.closed.is_none())?;
        Some(Self {
            cluster,
            at,
            mailbox,
            sleep: mailbox.spec.sleep?,
            pool: cluster.index.sleep.of(at)?,
            plan: SleepPlan::default(),
        })
    }

    fn plan(mut self) -> SleepPlan {
        let mailbox = self.mailbox;
        let may_deliver =
            mailbox.is_delivering() && mailbox.overfull_targets.is_empty() && has_turn(self.cluster, mailbox);
        let needs_new_run = may_deliver && awaits_ready_run(self.cluster, self.at, mailbox);
        let due = match (may_deliver, needs_new_run) {
            (false, _) => 0,
            (true, true) => mailbox.due_count(),
            (true, false) => mailbox.due_count() + mailbox.queues.last_attempts.len(),
        };
        // Spare workers leave again, so they do not count towards `keep`.
        let spares = within(self.cluster.index.turns.spares(), self.at);
        let regular = self.pool.awake.len() - spares.filter(|spare| self.pool.awake.contains(*spare)).count();
        let keep = self.sleep.keep as usize;
        let mut wanted = keep.saturating_sub(regular);
        if needs_new_run && !has_coming_worker(self.cluster, self.at, mailbox) {
            wanted = wanted.max(1);
        }
        if due > 0 && !self.pool.asleep.is_empty() {
            wanted = wanted.max(self.wanted_for(due));
        }
        self.plan.to_wake = self.pool.asleep.iter().take(wanted).cloned().collect();
        if wanted == 0 && self.pool.awake.is_empty() && self.cluster.awaits_trial(self.at) {
            self.plan.trial = self.pool.asleep.get_min().cloned();
        }
        if due == 0 && wanted == 0 {
            if !needs_new_run {
                self.call_off_wakings(regular - keep);
            }
            self.choose_sleepers(regular - keep);
        }
        self.plan
    }

    /// Whether a time has come. If not, the plan is made again then.
    fn has_come(&mut self, time: Duration) -> bool {
        let has_come = time <= self.cluster.head.now;
        if !has_come {
            self.plan.review_at = Some(self.plan.review_at.map_or(time, |known| known.min(time)));
        }
        has_come
    }
}

/// Waking.
impl Planner<'_> {
    /// How many workers must wake for this many messages that no worker could take.
    fn wanted_for(&mut self, due: usize) -> usize {
        let pool = self.pool;
        let awake = &pool.awake;
        if awake.is_empty() {
            return 1;
        }
        let missing = if self.mailbox.spec.rate.is_some() {
            1
        } else {
            due.div_ceil(self.messages_per_worker())
        };
        let missing = missing.saturating_sub(awake.iter().filter(|path| self.will_take_messages(path)).count());
        // The age of a message goes on counting if a node returns it, because its worker is too slow.
        if missing == 0 || !self.has_come(self.mailbox.oldest_due() + WAKE_AFTER) {
            return 0;
        }
        if self.shows_that_work_is_possible() {
            missing
        } else {
            missing.min(AWAKE_DESPITE_FAILURES.saturating_sub(awake.len()))
        }
    }

    /// The rules do not know a worker's concurrency. But a node lowers the prefetch of a busy worker to it.
    fn messages_per_worker(&self) -> usize {
        let runs = self
            .pool
            .awake
            .iter()
            .filter_map(|path| self.cluster.ready_worker(path));
        let limits = runs.map(|(mailbox, run)| {
            if run.readiness.starts {
                mailbox.allowance(run)
            } else {
                1
            }
        });
        limits.min().unwrap_or(1) as usize
    }

    /// Whether an awake worker holds no message, and can be expected to take one soon.
    fn will_take_messages(&mut self, path: &Path) -> bool {
        let cluster = self.cluster;
        if cluster.run(path).is_some_and(|run| cluster.is_unreachable(run)) {
            return false;
        }
        if let Some((_, run)) = cluster.ready_worker(path) {
            return run.held.is_empty() && !self.is_failing(path);
        }
        let starting = cluster.run(path).filter(|run| !run.awaits_dependency());
        (cluster.members[path].was_woken() || !self.is_failing(path))
            && !starting.is_some_and(|run| self.has_come(run.since + LONGEST_WAKING))
    }

    /// Whether a worker has failed or crashed since its last success.
    fn is_failing(&self, path: &Path) -> bool {
        let member = &self.cluster.members[path];
        let worker = self.mailbox.workers.get(path);
        let has_succeeded = self.cluster.ready_worker(path).is_some_and(|(_, run)| run.succeeded);
        worker.is_some_and(|worker| worker.faults.is_some() || worker.quiet.is_some())
            || matches!(member.down_reason(), Some(DownReason::Failed | DownReason::Rule))
            || (member.delays > 0 && !has_succeeded)
    }

    /// A success in the last half second shows that. So does a message that a worker has held for as long, unless
    /// another worker fails.
    fn shows_that_work_is_possible(&mut self) -> bool {
        let now = self.cluster.head.now;
        let mut busy_since = None;
        let mut has_failing_worker = false;
        for path in &self.pool.awake {
            let is_failing = self.is_failing(path);
            has_failing_worker |= is_failing;
            let Some((_, run)) = self.cluster.ready_worker(path).filter(|_| !is_failing) else {
                continue;
            };
            if run.succeeded && now < run.worked_at + WAKE_AFTER {
                return true;
            }
            busy_since = busy_since.into_iter().chain(self.cluster.busy_since(path)).min();
        }
        !has_failing_worker && busy_since.is_some_and(|since| self.has_come(since + WAKE_AFTER))
    }
}

/// Going to sleep.
impl Planner<'_> {
    /// Chooses at most `most` of the woken workers that still wait for a node.
    fn call_off_wakings(&mut self, most: usize) {
        let cluster = self.cluster;
        let is_needless = |path: &&Path| {
            self.pool.awake.contains(*path) && cluster.members[*path].was_woken() && cluster.pending_at(path).is_some()
        };
        let needless = within(cluster.index.unsettled.all(), self.at).filter(is_needless);
        self.plan.to_sleep = needless.take(most).cloned().collect();
    }

    /// Chooses workers that have been idle for long enough, until the plan has `most` sleepers.
    fn choose_sleepers(&mut self, most: usize) {
        let mailbox = self.mailbox;
        for (since, path) in &mailbox.worker_index.idle {
            if self.plan.to_sleep.len() == most || !self.has_come(*since + self.sleep.after) {
                return;
            }
            if self
                .earliest_sleep(path, &mailbox.workers[path])
                .is_some_and(|time| self.has_come(time))
            {
                self.plan.to_sleep.push(path.clone());
            }
        }
    }

    /// The time from which an idle worker has shown that its version works. It is `None` if it may not sleep now.
    fn earliest_sleep(&self, path: &Path, worker: &Worker) -> Option<Duration> {
        let cluster = self.cluster;
        let Stage::Ready { at: started, .. } = cluster.healthy_run(path)?.stage else {
            return None;
        };
        let is_on_probation = matches!(cluster.rollouts.stage(path), Some(ReplacementStage::OnProbation { .. }));
        if is_on_probation
            || worker.quiet.is_some()
            || cluster.members[path].is_spare()
            || !self.pool.awake.contains(path)
        {
            return None;
        }
        // No update watches the first spec of a tree, so its first worker stays for as long as one would.
        let watch = cluster.current_spec(&path.tree()).and_then(|kept| kept.watch);
        let first_trial = watch.filter(|_| !cluster.members[path].was_woken());
        Some(started + first_trial.map_or(Duration::ZERO, |watch| watch.healthy_for))
    }
}

impl Mailbox {
    /// The number of messages that wait only for a worker, apart from the last attempts after a crash or hang.
    pub(super) fn due_count(&self) -> usize {
        let Queues {
            fresh,
            again,
            risky,
            suspects,
            culprits,
            ..
        } = &self.queues;
        fresh.len() + again.len() + risky.len() + suspects.len() + culprits.len()
    }

    /// When the oldest of the messages at the heads of the queues was sent.
    fn oldest_due(&self) -> Duration {
        let queues = &self.queues;
        let heads = [
            queues.fresh.first(),
            queues.again.first(),
            queues.risky.first(),
            queues.suspects.first(),
            queues.culprits.get_min().map(|(_, number)| *number),
            self.first_last_attempt().map(|(_, number)| number),
        ];
        let times = heads
            .into_iter()
            .flatten()
            .map(|number| self.messages[number].content.at);
        times.min().unwrap_or_default()
    }

    /// Begins or ends to note since when the workers are idle, after `sleep` was added or removed.
    pub(super) fn reset_idle_times(&mut self, now: Duration) {
        let since = self.spec.sleep.map(|_| now);
        for path in self.workers.clone().keys() {
            self.worker(path, |worker| {
                if let Some(run) = &mut worker.run {
                    run.idle_since = since.filter(|_| run.held.is_empty());
                }
            });
        }
    }
}
