//! Applies the commands with which operators start, stop, quarantine and restart the members of a tree.

use std::time::Duration;

use pando_protocol::ids::Path;
use pando_protocol::message::{Difference, DifferenceKind};
use pando_protocol::rejection::Rejection;

use crate::command::EventKind;
use crate::state::agenda::FollowUp;
use crate::state::cluster::{
    Body, Cluster, DownReason, Hold, ProcessPhase, RunPlan, StopReason, Supervisor, SupervisorPhase, Then, Wish,
};
use crate::state::nearest::nearest;
use crate::state::queries::{goes_on, is_finished, is_held_or_removed};
use crate::state::subtree::upwards;
use crate::state::transition::Transition;
use crate::state::turns::{turn_taker, update_policy};
use crate::tree::exec::running_exec;
use crate::tree::isolation::retry_failed_below;
use crate::tree::rollouts::review_planned_work_below;
use crate::versions::{REFUSE_START_IN_FAILED_TREE, START_NAMES_OBSTACLE, TAKE_TURNS};

impl Transition<'_> {
    /// Starts a member that was stopped by an operator or an `on_exit` rule, or that has ended. If the member is up,
    /// this starts the failed members below it.
    pub fn operator_start(&mut self, path: &Path) -> Result<Vec<Difference>, Rejection> {
        known(&self.cluster, path)?;
        if running_exec(&self.cluster, path)?.is_some() {
            return Ok(Vec::new());
        }
        self.reindex_below(path);
        if has_failed(&self.cluster, path) {
            let why = format!(
                "has failed: `pando explain {path}` says why; `pando restart {path}` clears it and starts it afresh"
            );
            return Err(Rejection::WrongState {
                path: path.clone(),
                why,
            });
        }
        let was_held = self.member(path).is_held();
        let awaits_its_time = self.cluster.is_cron_job(path) && goes_on(&self.cluster, path);
        if !was_held && (!self.member(path).is_down() || awaits_its_time) {
            return Ok(retry_failed_below(self, path));
        }
        let parent_up = path.parent().is_none_or(|parent| self.supervisor(&parent).is_up());
        let root = Path::root(&path.tree());
        let fails = matches!(
            self.supervisor(&root).phase,
            SupervisorPhase::Failed(_)
                | SupervisorPhase::Stopping {
                    then: Then::Fail(_),
                    ..
                }
        );
        if !parent_up && !was_held {
            return Err(parent_down(path));
        }
        if fails && *path != root && self.cluster.follows(REFUSE_START_IN_FAILED_TREE) {
            let why = format!(
                "cannot run now: its supervisor {root} is not up, because the tree has failed; \
                 `pando restart {root} && pando start {path}` starts both"
            );
            return Err(Rejection::WrongState {
                path: path.clone(),
                why,
            });
        }
        self.member(path).hold = Hold::None;
        self.clear_downtimes(path);
        review_planned_work_below(self, path);
        self.member(path).let_run(|then| matches!(then, Then::Down(_)));
        if parent_up && self.member(path).is_down() {
            self.forgive(path);
            self.start_in_order(path);
            self.end_delay_of_group(path);
        }
        self.event(
            EventKind::MemberStarted,
            Some(path),
            None,
            format!("{path} was started by an operator"),
        );
        Ok(vec![start_difference(&self.cluster, path, DifferenceKind::Started)])
    }

    /// Stops a member until it is started again.
    pub fn operator_stop(&mut self, path: &Path) -> Result<Vec<Difference>, Rejection> {
        if self.cluster.member(path).is_some_and(|member| member.removed) && self.cluster.has_finishing(path) {
            self.end_finishing(path);
            if self.member(path).is_converting() {
                // Its successor takes this over.
                self.member(path).hold = Hold::Stopped;
            }
            return Ok(vec![Difference::new(path.clone(), DifferenceKind::Stopped)]);
        }
        known(&self.cluster, path)?;
        self.reindex_below(path);
        if has_failed(&self.cluster, path) && self.cluster.downtime(path).is_none() {
            let why = format!(
                "has failed and runs nothing: `pando restart {path}` starts it afresh, `pando delete {path}` removes it"
            );
            return Err(Rejection::WrongState {
                path: path.clone(),
                why,
            });
        }
        if self.member(path).is_held() {
            return Ok(Vec::new());
        }
        self.hold(path, Hold::Stopped);
        self.event(
            EventKind::MemberStopped,
            Some(path),
            None,
            format!("{path} was stopped by an operator"),
        );
        Ok(vec![Difference::new(path.clone(), DifferenceKind::Stopped)])
    }

    /// Stops a member, and keeps it down until an operator starts it.
    pub fn hold(&mut self, path: &Path, hold: Hold) {
        self.member_for_review(path).hold = hold;
        self.end_finishing(path);
        self.release_reservations_below(path);
        self.mail().worker_replaced(path);
        if has_failed(&self.cluster, path) && self.cluster.downtime(path).is_some() {
            self.set_down(path, DownReason::Held);
        }
        self.cancel_downtimes(path);
        match &mut self.member(path).body {
            Body::Process(process) => match &mut process.phase {
                ProcessPhase::Assigned(_) => self.stop_run(path, StopReason::Operator),
                ProcessPhase::Pending(_) => {
                    self.stop_waiting(path);
                    self.process(path).phase = ProcessPhase::Down(DownReason::Held);
                }
                ProcessPhase::Down(reason) => *reason = DownReason::Held,
            },
            Body::Supervisor(supervisor) => match &mut supervisor.phase {
                SupervisorPhase::Up { .. } | SupervisorPhase::Delayed { .. } => {
                    self.stop_supervisor(path, Then::Down(DownReason::Held));
                }
                SupervisorPhase::Down(reason) => *reason = DownReason::Held,
                // A failed supervisor has nothing left to stop. One that is already stopping checks for an operator's
                // stop once all its children are down, and then stays down.
                SupervisorPhase::Stopping { .. } | SupervisorPhase::Failed(_) => {}
            },
        }
    }

    /// Stops a member and everything below it at an operator's request, and marks it as dangerous to its nodes.
    pub fn quarantine(&mut self, path: &Path) -> Result<Vec<Difference>, Rejection> {
        known(&self.cluster, path)?;
        let differences = self.operator_stop(path)?;
        if std::mem::replace(&mut self.member(path).hold, Hold::Quarantined) != Hold::Quarantined {
            self.event(
                EventKind::MemberQuarantined,
                Some(path),
                None,
                format!("{path} was quarantined by an operator"),
            );
        }
        Ok(differences)
    }

    /// Stops and starts a member. It also clears the member's crashes from the budget and resets its backoff.
    pub fn operator_restart(&mut self, path: &Path) -> Result<Vec<Difference>, Rejection> {
        known(&self.cluster, path)?;
        if let Some(task) = running_exec(&self.cluster, path)? {
            return self.operator_stop(&task);
        }
        if self.cluster.is_cron_job(path) || self.cluster.is_cron_pool(path) {
            let why = format!(
                "is a cron job, so it cannot be restarted: `pando job run {path}` runs it now, and `pando kill {path}` ends a run"
            );
            return Err(Rejection::WrongState {
                path: path.clone(),
                why,
            });
        }
        if path.parent().is_some_and(|parent| !self.supervisor(&parent).is_up()) {
            return Err(parent_down(path));
        }
        self.reindex_below(path);
        self.forgive(path);
        self.clear_downtimes(path);
        self.mail().allow_last_attempts(path);
        self.event(
            EventKind::MemberRestarted,
            Some(path),
            None,
            format!("{path} was restarted by an operator"),
        );
        if let Some(differences) = self.restart_in_turn(path) {
            return Ok(differences);
        }
        self.restart_now(path);
        Ok(vec![start_difference(&self.cluster, path, DifferenceKind::Restarted)])
    }

    /// Begins a rolling restart if `path` is a pool with the key `update`, or one of its workers. Healthy workers
    /// restart a few at a time, and the others restart at once. Returns `None` if no rolling restart applies.
    fn restart_in_turn(&mut self, path: &Path) -> Option<Vec<Difference>> {
        let cluster = &*self.cluster;
        let pool = turn_taker(cluster, path);
        if !cluster.follows(TAKE_TURNS) || !cluster.supervisor(&pool)?.is_pool {
            return None;
        }
        let policy = update_policy(cluster, &pool)?;
        if !goes_on(cluster, path) {
            return None;
        }
        let mut workers = cluster.walk(path);
        workers.retain(|worker| cluster.process(worker).is_some() && !is_held_or_removed(cluster, worker));
        workers.retain(|worker| !cluster.is_asleep(worker));
        workers.iter().find(|worker| cluster.healthy_run(worker).is_some())?;
        for worker in &workers {
            self.forgive(worker);
            if self.cluster.healthy_run(worker).is_some() {
                self.edit_plan(worker, |plan| {
                    *plan = RunPlan {
                        wish: Some(Wish::Restart),
                        destination: None,
                    }
                });
            } else {
                self.restart_now(worker);
            }
        }
        self.agenda.add(FollowUp::OfferTurn(pool));
        Some(vec![Difference {
            at_once: Some(policy.at_once),
            ..Difference::new(path.clone(), DifferenceKind::Restarted)
        }])
    }

    fn restart_now(&mut self, path: &Path) {
        review_planned_work_below(self, path);
        self.end_sleep(path);
        let member = self.member(path);
        member.hold = Hold::None;
        match &member.body {
            Body::Process(process) => match &process.phase {
                ProcessPhase::Assigned(_) => self.stop_run_as_planned(path, StopReason::Restart),
                ProcessPhase::Pending(_) => {
                    self.stop_waiting(path);
                    self.wait_for_node(path, Duration::ZERO);
                }
                ProcessPhase::Down(_) => self.start_in_order(path),
            },
            Body::Supervisor(supervisor) => match &supervisor.phase {
                SupervisorPhase::Up { .. } | SupervisorPhase::Stopping { .. } => {
                    self.stop_workers_first(path);
                    self.stop_supervisor_after_workers(path, Then::Restart);
                }
                SupervisorPhase::Failed(_) => {
                    let text = format!("tree {} is cleared by an operator", path.tree());
                    self.event(EventKind::TreeCleared, Some(path), None, text);
                    self.start(path);
                }
                SupervisorPhase::Down(_) => self.start_in_order(path),
                SupervisorPhase::Delayed { .. } => self.start(path),
            },
        }
        // If the member restarts with a group, end that group's backoff so that the restart happens now. This must come
        // last, because the code above stops the member, which can extend the group's backoff.
        self.end_delay_of_group(path);
    }
}

pub(super) fn has_failed(cluster: &Cluster, path: &Path) -> bool {
    let supervisor = cluster.supervisor(path);
    matches!(
        supervisor,
        Some(Supervisor {
            phase: SupervisorPhase::Failed(_),
            ..
        })
    )
}

pub(crate) fn known(cluster: &Cluster, path: &Path) -> Result<(), Rejection> {
    match cluster.member(path) {
        Some(member) if member.is_converting() => {
            let why =
                "is stopping because its key count was added or removed: try again once it has stopped".to_owned();
            Err(Rejection::WrongState {
                path: path.clone(),
                why,
            })
        }
        Some(member) if member.removed => {
            let why = "is being removed, and its last processes are stopping: wait until it is gone".to_owned();
            Err(Rejection::WrongState {
                path: path.clone(),
                why,
            })
        }
        Some(_) => Ok(()),
        None => Err(Rejection::NoSuchPath {
            path: path.clone(),
            nearest: nearest(cluster, path),
        }),
    }
}

/// The answer to `start` or `restart`. If the member cannot start yet, the answer says what it waits for.
fn start_difference(cluster: &Cluster, path: &Path, what: DifferenceKind) -> Difference {
    let stays_down = |above: &Path| {
        cluster
            .member(above)
            .is_some_and(|above| above.is_held() || is_finished(above))
    };
    let (what, waits_for) = match upwards(path).skip(1).filter(stays_down).last() {
        Some(above) if cluster.follows(START_NAMES_OBSTACLE) => (DifferenceKind::Changed, Some(above)),
        Some(_) | None => (what, cluster.awaited_removal(path)),
    };
    Difference {
        waits_for,
        ..Difference::new(path.clone(), what)
    }
}

fn parent_down(path: &Path) -> Rejection {
    let parent = path.parent().unwrap_or_else(|| path.clone());
    let why = format!("cannot run now: its supervisor {parent} is not up; `pando explain {parent}` says why");
    Rejection::WrongState {
        path: path.clone(),
        why,
    }
}
