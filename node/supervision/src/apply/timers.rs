//! What happens because time passed, as a step of its own before each command: one timer whose rule panics must not take every
//! command with it, for ever.
//!
//! A panic in a command is answered *internal*, and the command is left out. But what is due is due again at the next command:
//! so here a panic is caught, the state of before is put back, and the timers are run one by one. The one that panics is dropped,
//! with an event that says which; what it was to do waits for an operator. The same log panics in the same place, so every voter
//! drops the same timer.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use pando_protocol::ids::Path;

use super::wakeups::{self, Wakeup};
use crate::command::{Event, EventKind};
use crate::state::agenda::FollowUp;
use crate::state::clients::silent_client;
use crate::state::cluster::{Cluster, Supervisor, SupervisorPhase};
use crate::state::deferred::SessionTeardown;
use crate::state::steps::CHILD;
use crate::state::subtree::entries_within;
use crate::state::transition::Transition;
use crate::state::working_state::WorkingState;

/// Runs what is due at the time of the state. Timers that do not fit into one step stay due.
pub(crate) fn run(cluster: &mut Cluster, wall: u64) -> Vec<Event> {
    // This comes before the attempt, so that an offer of slots that panics is not made again.
    let placement_wakes = cluster.placement.wake(cluster.head.now);
    if !placement_wakes && first_due(cluster).is_none() && silent_client(cluster).is_none() {
        return Vec::new();
    }
    let all = |change: &mut Transition<'_>| {
        if placement_wakes {
            Wakeup::Placement.run(change);
        }
        while !change.is_step_over()
            && let Some((at, timer)) = first_due(&change.cluster)
        {
            timer.stop(at, &mut change.cluster);
            timer.run(change);
        }
        change.work_off_agenda();
        change.cluster.forget_silent_clients();
    };
    attempt(cluster, wall, all).unwrap_or_else(|| one_by_one(cluster, wall))
}

fn one_by_one(cluster: &mut Cluster, wall: u64) -> Vec<Event> {
    let mut events = Vec::new();
    while let Some((at, timer)) = first_due(cluster) {
        timer.stop(at, &mut Transition::new(cluster, wall).cluster);
        let attempted = attempt(cluster, wall, |change| {
            timer.run(change);
            change.work_off_agenda();
        });
        events.extend(attempted.unwrap_or_else(|| give_up(cluster, wall, &timer)));
    }
    // Where forgetting panics, clients stay known.
    let forgotten = attempt(cluster, wall, |change| {
        change.cluster.forget_silent_clients();
    });
    events.extend(forgotten.unwrap_or_default());
    events
}

fn give_up(cluster: &mut Cluster, wall: u64, timer: &Wakeup) -> Vec<Event> {
    let mut change = Transition::new(cluster, wall);
    let path = match timer {
        Wakeup::Placement => return Vec::new(),
        Wakeup::Member(path)
        | Wakeup::Task(path)
        | Wakeup::Turn(path)
        | Wakeup::Update(path)
        | Wakeup::Dependency(path)
        | Wakeup::Mailbox(path) => path,
        Wakeup::SessionTeardown(SessionTeardown { node, .. }) => {
            let text = format!("a rule panicked while the children of {node} ended: please report this bug");
            change.event(EventKind::RulePanicked, None, Some(node), text);
            return change.into_events();
        }
    };
    // What the panic said may differ from build to build, and the state must not.
    let text = format!(
        "a rule panicked when the delay of {path} was over, which is a bug: it was left out and {path} waits for `pando restart {path}`; please report what the log of a voter says"
    );
    change.event(EventKind::RulePanicked, Some(path), None, text);
    change.reindex(path);
    change.update_index();
    change.into_events()
}

/// What `step` made happen. `None`: it panicked, and the state is as before.
fn attempt(cluster: &mut Cluster, wall: u64, step: impl FnOnce(&mut Transition<'_>)) -> Option<Vec<Event>> {
    let kept = cluster.clone();
    // The state is thrown away after a panic, so nobody sees what it broke.
    let attempted = catch_unwind(AssertUnwindSafe(|| {
        let mut change = Transition::new(cluster, wall);
        step(&mut change);
        change.into_events()
    }));
    attempted.map_err(|_| *cluster = kept).ok()
}

impl Wakeup {
    /// Removes the timer that is due `at`.
    fn stop(&self, at: Duration, cluster: &mut WorkingState<'_>) {
        let records = cluster.records();
        match self {
            Self::Placement => _ = records.placement.wake(at),
            Self::Member(path) => _ = records.timers.remove(&(at, path.clone())),
            Self::SessionTeardown(_) => _ = records.teardowns.remove(0),
            Self::Task(root) => records.tasks.remove(root),
            Self::Turn(pool) => cluster.end_rest(pool),
            // One step serves both, and sets both timers again.
            Self::Update(path) | Self::Dependency(path) => {
                records.rollouts.set_timer(path, None);
                records.dependency_waits.stop_timer(path);
            }
            Self::Mailbox(path) => _ = records.mail_timers.remove(&(at, path.clone())),
        }
    }

    fn run(&self, change: &mut Transition<'_>) {
        match self {
            Self::Placement => change.agenda.add(FollowUp::OfferFreeSlots),
            Self::Member(path) => change.delay_is_over(path),
            Self::SessionTeardown(teardown) => change.continue_teardown(teardown.clone()),
            Self::Task(root) => change.abandon_task(root),
            Self::Turn(pool) => {
                change.count_work(CHILD);
                change.agenda.add(FollowUp::OfferTurn(pool.clone()));
                // Its update may have waited too.
                if let Some((worker, _)) = entries_within(change.cluster.rollouts.processes(), pool).next() {
                    change.agenda.add(FollowUp::AdvanceWaits(worker.clone()));
                }
            }
            Self::Update(path) | Self::Dependency(path) => {
                change.count_work(CHILD);
                change.agenda.add(FollowUp::AdvanceWaits(path.clone()));
            }
            Self::Mailbox(path) => change.mail().mail_due(path),
        }
    }
}

fn first_due(cluster: &Cluster) -> Option<(Duration, Wakeup)> {
    wakeups::due(cluster).next()
}

impl Transition<'_> {
    fn delay_is_over(&mut self, path: &Path) {
        self.reindex(path);
        self.count_work(CHILD);
        if let Some(pending) = self.cluster.pending_at(path) {
            let order = pending.order;
            self.agenda.add(FollowUp::Place(order, path.clone()));
        } else if let Some(Supervisor { phase: SupervisorPhase::Delayed { .. }, .. }) = self.cluster.supervisor(path) {
            self.count_work(CHILD * self.cluster.walk(path).len());
            self.start(path);
        } else if let Some(run) = self.cluster.run(path).filter(|run| run.lost_at().is_some()) {
            self.end_countdown(path, run.clone());
        } else {
            self.time_out(path);
        }
    }
}
