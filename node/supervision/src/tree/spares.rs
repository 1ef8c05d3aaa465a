//! Implements the key `update.extra`, which gives a pool spare workers during updates, restarts and moves.

use std::sync::Arc;

use pando_protocol::ids::{ChildId, Path};
use pando_protocol::spec::{ChildSpec, ProcessSpec, Work};

use crate::state::agenda::FollowUp;
use crate::state::cluster::{Cluster, Process, Run};
use crate::state::event_facts::EventFacts;
use crate::state::queries::goes_on;
use crate::state::rollouts::{Replacement, ReplacementStage};
use crate::state::subtree::{entries_within, within};
use crate::state::transition::Transition;
use crate::state::turns::{busy_workers, missing_spare, spare_paths};
use crate::tree::isolation::start_if_wanted;
use crate::tree::rollouts::{leave_rollout, running};
use crate::tree::specs::ensure_room_for;
use crate::versions::SPARES_AWAIT_JOBS;

impl Transition<'_> {
    /// Starts the missing spare workers of a pool: the `extra` workers that keep up its capacity while regular ones are
    /// updated, restarted or moved. Returns whether all spare workers are healthy and have the right spec.
    pub fn provide_spares(&mut self, pool: &Path, extra: u32) -> bool {
        let paths = spare_paths(&self.cluster, pool, extra);
        if paths.is_empty() {
            return true;
        }
        let Some(spec) = spec_of_spares(&self.cluster, pool).cloned() else {
            return true;
        };
        let mut has_version = true;
        for path in &paths {
            if self.cluster.member(path).is_none() && goes_on(&self.cluster, pool) {
                self.add_spare(pool, path, &spec);
            }
            let is_right = self
                .cluster
                .member(path)
                .is_some_and(|member| !member.removed && member.is_spare())
                && self.cluster.process(path).is_some_and(|process| process.spec == spec);
            if is_right && !waits_for_job(&self.cluster, pool) {
                self.put_spare_on_probation(pool, path);
            }
            has_version &= is_right;
        }
        has_version && missing_spare(&self.cluster, pool, extra).is_none()
    }

    fn add_spare(&mut self, pool: &Path, path: &Path, spec: &Arc<ProcessSpec>) {
        let (Some(of_pool), Some(index)) = (self.cluster.child_spec(pool), path.index()) else {
            return;
        };
        if ensure_room_for(&self.cluster, 1).is_err() {
            return;
        }
        let child = ChildSpec {
            id: ChildId::index(index),
            work: Work::Process(spec.clone()),
            ..*of_pool
        };
        self.put_child(path, &child);
        self.process(path).is_spare = true;
        self.end_sleep(path);
        if self.cluster.follows(SPARES_AWAIT_JOBS)
            && let Some(old) = model_of_spares(&self.cluster, pool)
        {
            self.process(path).passed_jobs = old.passed_jobs.clone();
        }
        self.cluster.records().index.siblings.forget(pool);
        self.supervisor(pool).children.push(child.id);
        self.report(path, None, EventFacts::SpareAdded);
        start_if_wanted(self, path);
    }

    /// Adds an extra worker (`update.extra`) to its pool's rolling update. The update then checks that the new version
    /// is healthy on this worker before it stops a regular one.
    fn put_spare_on_probation(&mut self, pool: &Path, spare: &Path) {
        let Some(scope) = unfinished_update(&self.cluster, pool).cloned() else {
            return;
        };
        let Some(rollout) = running(&self.cluster, &scope) else {
            return;
        };
        if self.cluster.rollouts.stage(spare).is_some() {
            return;
        }
        let stage = ReplacementStage::OnProbation {
            deadline: self.now() + rollout.policy.within,
            passes: None,
        };
        self.set_replacement(spare, Replacement::new(scope, u32::MAX, stage));
    }

    /// Removes the extra workers (`update.extra`) that a pool no longer needs. An extra worker stays while it stands in
    /// for a regular one, or while more restarts, moves or updates are to come.
    pub fn dismiss_spares(&mut self, pool: &Path) {
        self.update_index();
        let cluster = &*self.cluster;
        let turns = &self.cluster.index.turns;
        let Some(supervisor) = cluster.supervisor(pool).filter(|supervisor| supervisor.is_pool) else {
            return;
        };
        let spares: Vec<&Path> = within(turns.spares(), pool).collect();
        if spares.is_empty() {
            return;
        }
        let is_regular = |worker: &Path| !turns.spares().contains(worker);
        let stands_in = supervisor.rests_until.is_some()
            || busy_workers(cluster, pool, spares.len() as u32 + 1)
                .into_iter()
                .any(is_regular);
        let has_work = turns.waiting(pool).any(is_regular)
            || unfinished_update(cluster, pool)
                .is_some_and(|scope| running(cluster, scope).is_some() && !waits_for_job(cluster, pool));
        let spec = spec_of_spares(cluster, pool);
        // A halted update can go on only if its failed spare worker stays. But other planned work needs an old one.
        let is_awaited = |spare: &Path| {
            cluster.rollouts.processes().get(spare).is_some_and(|part| {
                cluster
                    .rollouts
                    .scopes()
                    .get(&part.scope)
                    .is_some_and(|rollout| rollout.policy.resume)
                    && cluster.rollouts.goes_on_by_itself(&part.scope)
                    && !turns.waiting(pool).any(is_regular)
                    && goes_on(cluster, pool)
            })
        };
        let is_of_use = |spare: &Path| {
            let has_version = cluster.process(spare).map(|process| &process.spec) == spec;
            (stands_in && cluster.run(spare).is_some_and(Run::serves)) || (has_work && has_version) || is_awaited(spare)
        };
        let useless: Vec<Path> = spares.into_iter().filter(|spare| !is_of_use(spare)).cloned().collect();
        for spare in useless {
            self.report(&spare, None, EventFacts::SpareRemoved);
            leave_rollout(self, &spare);
            self.remove_as_planned(&spare, None);
            // Run placement again. The pool may belong to a group that waits until there are slots for all its
            // processes. Without the removed worker, that group needs fewer slots and may fit now.
            self.agenda.add(FollowUp::OfferFreeSlots);
        }
    }
}

/// If an update has yet to replace a worker of this pool, returns its scope: the member with the key `update`.
fn unfinished_update<'c>(cluster: &'c Cluster, pool: &'c Path) -> Option<&'c Path> {
    let mut workers = entries_within(cluster.rollouts.processes(), pool).map(|(_, replacement)| replacement);
    workers
        .find(|one| matches!(one.stage, ReplacementStage::Outdated { .. }))
        .map(|one| &one.scope)
}

/// The spec for the extra workers (`update.extra`) of a pool. This is the newest spec, unless the pool's rolling update
/// has halted or waits for a job. Then it is the old spec of the workers that have not been replaced.
fn spec_of_spares<'c>(cluster: &'c Cluster, pool: &'c Path) -> Option<&'c Arc<ProcessSpec>> {
    model_of_spares(cluster, pool)
        .map(|old| &old.spec)
        .or_else(|| cluster.wanted_spec(pool))
}

/// The old worker that spare workers copy, if the update has halted or waits for a job.
fn model_of_spares<'c>(cluster: &'c Cluster, pool: &'c Path) -> Option<&'c Process> {
    let mut workers = entries_within(cluster.rollouts.processes(), pool).peekable();
    let has_halted = running(cluster, &workers.peek()?.1.scope).is_none();
    if !has_halted && !waits_for_job(cluster, pool) {
        return None;
    }
    cluster.process(
        workers
            .find(|(_, one)| matches!(one.stage, ReplacementStage::Outdated { .. }))?
            .0,
    )
}

fn waits_for_job(cluster: &Cluster, pool: &Path) -> bool {
    cluster.follows(SPARES_AWAIT_JOBS)
        && cluster
            .missing_for_update(pool)
            .is_some_and(|needed| cluster.is_job(&needed))
}
