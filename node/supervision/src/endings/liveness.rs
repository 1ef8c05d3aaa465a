//! Decides when a run that fails its liveness check is stopped.
//!
//! A single child is stopped at once. The workers of a pool restart one at a time, so that an overload or a broken
//! dependency cannot take the whole pool down.

use pando_protocol::ids::{ChildId, Path};

use crate::command::EventKind;
use crate::state::cluster::{Cluster, DownReason, FailingCheck, PoolRecovery, ProcessPhase, Run, Stage};
use crate::state::event_facts::EventFacts;
use crate::state::queries::is_to_run;
use crate::state::run_end::MAX_WHY;
use crate::state::text::clipped;
use crate::state::transition::Transition;
use crate::tree::rollouts::note_passed_check;
use crate::versions::WATCHDOG_WITHOUT_CHECK;

impl Transition<'_> {
    /// Handles a runner's report about the liveness check of `run`.
    pub fn checked(&mut self, path: &Path, run: &Run, failure: Option<&str>) {
        if run.stopping.is_some() || run.is_stopped_as_unhealthy() || !matches!(run.stage, Stage::Ready { .. }) {
            return;
        }
        let since = run.failing.as_ref().map_or(self.now(), |failing| failing.since);
        // A child with a notify socket can send `WATCHDOG=trigger` even if it has no liveness check.
        let is_triggered = self.cluster.follows(WATCHDOG_WITHOUT_CHECK)
            && failure.is_some()
            && self
                .cluster
                .process(path)
                .is_some_and(|process| process.spec.alive.is_none() && process.spec.notifies());
        let why = match failure {
            Some(why) if is_triggered || is_checked(&self.cluster, path) => Some(clipped(why, MAX_WHY)),
            Some(_) | None => None,
        };
        match (&run.failing, why) {
            (None, Some(why)) => {
                let text = format!("{path} is unhealthy on {}: the liveness check {why}", run.node);
                self.event(EventKind::ChildUnhealthy, Some(path), Some(&run.node), text);
            }
            (Some(_), None) => {
                let text = format!("{path} no longer fails its liveness check on {}", run.node);
                self.event(EventKind::ChildRecovered, Some(path), Some(&run.node), text);
            }
            (None, None) | (Some(_), Some(_)) => {}
        }
        if let ProcessPhase::Assigned(run) = &mut self.process_for_review(path).phase {
            run.failing = why.map(|why| {
                Box::new(FailingCheck {
                    why: why.into(),
                    since,
                    is_stopped: false,
                })
            });
        }
        if why.is_none() {
            note_passed_check(self, path, run);
        }
        if is_triggered {
            return self.stop_if_unhealthy(path);
        }
        let Some((pool, index)) = place_in_pool(&self.cluster, path) else {
            return self.stop_if_unhealthy(path);
        };
        self.change_recovery(&pool, |recovery| {
            recovery.restarting.take_if(|restarting| restarting == path);
            recovery.waiting.remove(&(since, index));
            if why.is_some() {
                recovery.waiting.insert((since, index));
            }
        });
    }

    /// Handles a runner's report about the repeated readiness check of `run`. A run that fails it keeps running.
    pub fn rechecked(&mut self, path: &Path, run: &Run, failure: Option<&str>) {
        let is_repeated = self
            .cluster
            .process(path)
            .is_some_and(|process| process.spec.checks().ready.recheck.is_some());
        let why = if is_repeated {
            failure.map(|why| clipped(why, MAX_WHY))
        } else {
            None
        };
        if run.stopping.is_some() || !matches!(run.stage, Stage::Ready { .. }) || run.unready.is_some() == why.is_some()
        {
            return;
        }
        let facts = why.map_or(EventFacts::ReadyAgain, |why| EventFacts::NoLongerReady {
            failure: why.into(),
        });
        self.report(path, Some(&run.node), facts);
        let since = self.now();
        if let ProcessPhase::Assigned(run) = &mut self.process_for_review(path).phase {
            run.unready = why.map(|why| {
                Box::new(FailingCheck {
                    why: why.into(),
                    since,
                    is_stopped: false,
                })
            });
        }
        self.mail().note_readiness(path);
    }

    /// Stops the next unhealthy worker in the pool of the `changed` member, unless the pool still waits for another
    /// worker to recover.
    pub fn restart_next_unhealthy(&mut self, changed: &Path) {
        let Some(pool) = changed
            .index()
            .map_or_else(|| Some(changed.clone()), |_| changed.parent())
        else {
            return;
        };
        while let Some(recovery) = self.cluster.supervisor(&pool).and_then(|pool| pool.recovery.as_ref())
            && !recovery
                .restarting
                .as_ref()
                .is_some_and(|worker| will_report(&self.cluster, worker))
        {
            let next = recovery
                .waiting
                .get_min()
                .map(|(_, index)| pool.child(&ChildId::index(*index)));
            let is_failing = |run: &Run| run.failing.is_some() && run.stopping.is_none();
            let next =
                next.filter(|next| self.cluster.run(next).is_some_and(is_failing) && will_report(&self.cluster, next));
            if let Some(next) = &next {
                self.stop_if_unhealthy(next);
            }
            self.change_recovery(&pool, |recovery| {
                recovery.waiting.remove_min();
                recovery.restarting = next;
            });
        }
    }

    /// Updates a pool after the run of one of its workers has ended. A pool restarts its unhealthy workers one at a
    /// time, and the others wait in a queue. If this run was in that queue, it is removed.
    ///
    /// If this run was the replacement of an unhealthy one and ended before it became ready, the pool stops waiting for
    /// it and may restart the next worker. It keeps waiting if all its workers fail their liveness check, because a
    /// shared dependency is then the likely cause.
    pub(crate) fn forget_failing(&mut self, path: &Path, run: &Run) {
        if let Some(failing) = &run.failing
            && let Some((pool, index)) = place_in_pool(&self.cluster, path)
        {
            self.change_recovery(&pool, |recovery| _ = recovery.waiting.remove(&(failing.since, index)));
        } else if !matches!(run.stage, Stage::Ready { .. })
            && is_checked(&self.cluster, path)
            && let Some((pool, _)) = place_in_pool(&self.cluster, path)
            && (self.cluster.rollouts.is_unproven(path) || !whole_pool_fails(&self.cluster, path))
        {
            self.change_recovery(&pool, |recovery| {
                _ = recovery.restarting.take_if(|worker| worker == path);
            });
        }
    }

    fn stop_if_unhealthy(&mut self, path: &Path) {
        let ProcessPhase::Assigned(Run {
            failing: Some(failing),
            node,
            session,
            ..
        }) = &mut self.process(path).phase
        else {
            return;
        };
        failing.is_stopped = true;
        let node = node.clone();
        let session = *session;
        self.touch(&node, session);
        self.mail().worker_stops(path);
    }

    fn change_recovery(&mut self, pool: &Path, change: impl FnOnce(&mut PoolRecovery)) {
        let recovery = &mut self.supervisor(pool).recovery;
        change(recovery.get_or_insert_default());
        recovery.take_if(|recovery| recovery.restarting.is_none() && recovery.waiting.is_empty());
    }
}

/// Whether this worker is being restarted as unhealthy while all other workers of its pool fail their liveness check
/// too. Its restarts must not spend the budget then, because an escalation would stop all workers at once.
pub(super) fn whole_pool_fails(cluster: &Cluster, worker: &Path) -> bool {
    let Some((pool, at)) = worker.parent().and_then(|at| Some((cluster.supervisor(&at)?, at))) else {
        return false;
    };
    let may_serve = |other: Path| {
        other != *worker && cluster.run(&other).is_none_or(|run| run.failing.is_none()) && is_to_run(cluster, &other)
    };
    pool.recovery
        .as_deref()
        .is_some_and(|PoolRecovery { restarting, waiting }| {
            restarting.as_ref() == Some(worker)
                && !waiting.is_empty()
                && (waiting.len() + 1 >= pool.children.len()
                    || !pool.children.iter().map(|id| at.child(id)).any(may_serve))
        })
}

fn place_in_pool(cluster: &Cluster, path: &Path) -> Option<(Path, u32)> {
    path.parent()
        .filter(|pool| cluster.supervisor(pool).is_some_and(|pool| pool.is_pool))
        .zip(path.index())
}

fn is_checked(cluster: &Cluster, path: &Path) -> bool {
    cluster
        .process(path)
        .is_some_and(|process| process.spec.alive.is_some())
}

/// Whether this worker runs or will start by itself, and so will report a liveness result. If not, its pool must not
/// wait for it to recover.
fn will_report(cluster: &Cluster, worker: &Path) -> bool {
    is_checked(cluster, worker)
        && cluster.process(worker).is_some_and(|process| match &process.phase {
            ProcessPhase::Assigned(run) => !cluster.is_unreachable(run),
            ProcessPhase::Pending(pending) => pending.waits_for.is_none(),
            ProcessPhase::Down(reason) => *reason == DownReason::Supervisor,
        })
}
