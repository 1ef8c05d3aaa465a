//! Evaluates the spec keys `after` and `when_spent` for one member.

use std::collections::{BTreeMap, BTreeSet};

use pando_protocol::cause::{CauseChain, CauseClass};
use pando_protocol::ids::Path;
use pando_protocol::spec::{Intensity, TreePolicies, WhenSpent, Work};

use crate::state::cluster::{Body, Cluster, Member, Run, Stage};
use crate::state::groups::is_group;
use crate::state::queries::is_finished;
use crate::state::rollouts::{CRASH_LOOP, Replacement, ReplacementStage};
use crate::state::subtree::{ByText, upwards, within};
use crate::state::turns::{old_worker, pool_of};
use crate::versions::KEEP_OLD_COPIES;

impl Cluster {
    pub(crate) fn policies(&self, path: &Path) -> Option<&TreePolicies> {
        self.trees
            .get(&ByText(path.as_str()[1..].split('/').next()?))
            .map(|tree| &tree.policies)
    }

    /// The members that must be ready before the process at `path` starts with its present spec.
    pub fn dependencies(&self, path: &Path) -> BTreeSet<Path> {
        let mut needed = self.named_in_after(path);
        let has_passed = |job: &Path| {
            self.process(path)
                .is_some_and(|process| process.passed_jobs.contains(job))
        };
        needed.retain(|job| !has_passed(job) || !self.is_job(job));
        if let Some(replacement) = self
            .rollouts
            .processes()
            .get(path)
            .or_else(|| self.part_of_old_spare(path))
        {
            needed.retain(|dependency| !replacement.excused.contains(dependency));
        }
        needed
    }

    /// The first dependency that keeps a new version of a process from starting.
    pub(crate) fn missing_for_update(&self, path: &Path) -> Option<Path> {
        self.named_in_after(path)
            .into_iter()
            .find(|needed| !self.is_available(needed))
    }

    /// Finds the rolling update's record that says which dependencies an extra worker (`update.extra`) waits for. An
    /// extra worker that runs its pool's old spec has no record of its own, so this returns that of a regular worker
    /// with the same spec. It is `None` for any other process.
    fn part_of_old_spare(&self, path: &Path) -> Option<&Replacement> {
        if self.rollouts.processes().is_empty() {
            return None;
        }
        let spare = self.process(path).filter(|process| process.is_spare)?;
        old_worker(self, pool_of(self, path)?)
            .filter(|(spec, _)| **spec == spare.spec)
            .map(|(_, part)| part)
    }

    pub(crate) fn named_in_after(&self, path: &Path) -> BTreeSet<Path> {
        let after = self
            .policies(path)
            .map(|policies| &policies.after)
            .filter(|after| !after.is_empty());
        after
            .into_iter()
            .flat_map(|after| upwards(path).filter_map(|at| after.get(&at)))
            .flatten()
            .cloned()
            .collect()
    }

    /// Whether this member, or a supervisor above it, names a job in `after`.
    pub(crate) fn names_a_job(&self, path: &Path) -> bool {
        !self.index.links.dependents.is_empty() && self.named_in_after(path).iter().any(|named| self.is_job(named))
    }

    /// The first dependency of a process that is not ready.
    pub fn missing_dependency(&self, path: &Path) -> Option<Path> {
        self.dependencies(path)
            .into_iter()
            .find(|needed| !self.is_available(needed))
    }

    /// Whether the children that depend on this member may start. A pool needs one ready worker. Any other supervisor
    /// needs all its children except cron jobs. A process that has ended normally counts as ready. A job counts only
    /// after it has succeeded. A finishing worker still counts, and so does a pool whose workers all sleep.
    pub(crate) fn is_available(&self, path: &Path) -> bool {
        if self.serves_while_finishing(path) {
            return true;
        }
        let Some(member) = self.member(path).filter(|member| !member.removed) else {
            return false;
        };
        match &member.body {
            Body::Process(process) if process.spec.cron().is_some() => {
                self.stays_cron_job(path)
                    && process
                        .job
                        .as_ref()
                        .is_some_and(|job| job.last_success.is_some() && job.failure.is_none())
            }
            Body::Process(process) if process.spec.job.is_some() && self.is_excused(path) => true,
            _ if is_finished(member) => has_succeeded(member),
            Body::Process(process) if process.spec.job.is_some() => false,
            Body::Process(_) => self.healthy_run(path).is_some() || self.is_available_in_sleep(path),
            Body::Supervisor(supervisor) if !supervisor.is_up() => false,
            Body::Supervisor(_) if member.is_template() && !self.index.links.on_every_node.contains(path) => true,
            Body::Supervisor(supervisor) => {
                let children = || supervisor.children.iter().map(|id| path.child(id));
                if supervisor.is_pool || member.is_template() {
                    // Sleepers say nothing while another worker tries to get ready, because it may have a new version.
                    let is_asleep = |worker: &Path| self.member(worker).is_some_and(Member::is_asleep);
                    let is_held = |worker: &Path| self.member(worker).is_some_and(Member::is_held);
                    let sleeps =
                        children().all(|worker| is_asleep(&worker) || is_held(&worker)) && !self.awaits_trial(path);
                    children().any(|worker| {
                        if is_asleep(&worker) {
                            sleeps && self.is_asleep(&worker)
                        } else {
                            self.is_available(&worker)
                        }
                    })
                } else {
                    // Check the children in reverse order. The last one usually becomes ready last, so `all` can stop
                    // early.
                    children()
                        .rev()
                        .all(|child| self.is_available(&child) || self.stays_cron_job(&child))
                }
            }
        }
    }

    /// The run at `path`, if it is ready, passes its checks and is meant to go on.
    pub fn healthy_run(&self, path: &Path) -> Option<&Run> {
        let run = self.run(path).filter(|run| matches!(run.stage, Stage::Ready { .. }))?;
        (run.stopping.is_none() && !run.fails_a_check() && !self.is_unreachable(run)).then_some(run)
    }

    /// Whether a member fails without escalating to its supervisor. That is so if it has `when_spent = "hold"`, if it
    /// runs a version that is still being rolled out, if it was down when its update began, or if its pool is being restarted one worker at a time.
    pub fn is_isolated(&self, path: &Path) -> bool {
        let policy = self
            .policies(path)
            .and_then(|policies| nearest_policy(&policies.when_spent, path));
        let holds = matches!(policy, Some((_, WhenSpent::Hold)));
        (holds && path.parent().is_some_and(|parent| !is_group(self, &parent)))
            || self.rollouts.is_unproven(path)
            || self.rollouts.was_down(path)
            || self.is_tried_by_a_restart(path)
    }

    /// Whether this is an old copy that keeps crashing, and a new worker of its pool waits for the room that it may hold.
    pub fn must_yield_to_new_worker(&self, path: &Path) -> bool {
        let is_old = matches!(self.rollouts.stage(path), Some(ReplacementStage::Outdated { .. }));
        if !is_old || !self.follows(KEEP_OLD_COPIES) {
            return false;
        }
        let keeps_crashing = self.member(path).is_some_and(|member| member.delays >= CRASH_LOOP);
        let Some(pool) = pool_of(self, path).filter(|_| keeps_crashing) else {
            return false;
        };
        let scope = &self.rollouts.processes()[path].scope;
        let mut new = self.rollouts.queues()[scope].on_probation.iter();
        new.any(|(_, other)| other.is_within(pool) && self.pending_at(other).is_some())
    }

    /// Whether the worker is a temporary extra worker (`update.extra`), or its pool is in a rolling restart. Its
    /// crashes must then not escalate. Restarted workers may crash on a broken secret, for example, and an escalation
    /// would also stop the workers that are still healthy.
    fn is_tried_by_a_restart(&self, worker: &Path) -> bool {
        let turns = &self.index.turns;
        !turns.is_idle()
            && (turns.spares().contains(worker)
                || pool_of(self, worker).is_some_and(|pool| within(turns.restarts(), pool).next().is_some()))
    }

    /// The key `count` of the pool at `path`.
    pub(crate) fn pool_size(&self, path: &Path) -> Option<u32> {
        let child = self.child_spec(path).filter(|child| child.template().is_none())?;
        if let Work::Pool(pool) = &child.work {
            Some(pool.count)
        } else {
            None
        }
    }

    /// The restart budget of this process alone, if it has one. That is the `intensity` in its spec. Without that key,
    /// a process that fails without escalating gets a budget as large as its supervisor's.
    pub(crate) fn own_budget(&self, path: &Path) -> Option<Intensity> {
        if let Some(own) = self.process(path)?.spec.intensity {
            return Some(own);
        }
        if !self.is_isolated(path) {
            return None;
        }
        Some(self.supervisor(&path.parent()?)?.intensity)
    }
}

/// The policy of the member itself, or of the nearest supervisor above it that has one.
pub(crate) fn nearest_policy<'p, P>(policies: &'p BTreeMap<Path, P>, path: &Path) -> Option<(&'p Path, &'p P)> {
    if policies.is_empty() {
        return None;
    }
    upwards(path).find_map(|at| policies.get_key_value(&at))
}

/// Whether the last run of a member ended normally.
pub(crate) fn has_succeeded(member: &Member) -> bool {
    matches!(last_class(member), Some(CauseClass::Normal | CauseClass::AutoShutdown))
}

pub(crate) fn last_class(member: &Member) -> Option<CauseClass> {
    member
        .last_cause()
        .and_then(CauseChain::outermost)
        .map(|cause| cause.class)
}
