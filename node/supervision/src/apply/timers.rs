//! What happens because time passed, as a step of its own before each command: one timer whose rule panics must not take every
//! command with it, for ever.
//!
//! A panic in a command is answered *internal*, and the command is left out. But what is due is due again at the next command:
//! so here a panic is caught, the state of before is put back, and the timers are run one by one. The one that panics is dropped,
//! with an event that says which; what it was to do waits for an operator. The same log panics in the same place, so every voter
//! drops the same timer.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use pando_protocol::ids::Path;

use crate::command::{Event, EventKind};
use crate::state::clients::{forget_silent_clients, silent_client};
use crate::state::cluster::{Body, Cluster, Supervisor, SupervisorPhase};
use crate::state::deferred::Departure;
use crate::state::steps::CHILD;
use crate::state::transition::Transition;

/// Runs what is due at the time of the state. Timers that do not fit into one step stay due.
pub(crate) fn run(cluster: &mut Cluster, wall: u64) -> Vec<Event> {
    let resumes = cluster.queue_resumes.take_if(|at| *at <= cluster.head.now).is_some();
    let cooled = cluster.cooldown.take_if(|cooldown| cooldown.until <= cluster.head.now);
    let resumes = resumes || cooled.is_some_and(|cooldown| cooldown.skipped);
    if !resumes && first_timer(cluster).is_none() && silent_client(cluster).is_none() {
        return Vec::new();
    }
    let all = |change: &mut Transition<'_>| {
        change.room_changed = resumes;
        while !change.is_step_over()
            && let Some(timer) = first_timer(change.cluster)
        {
            timer.stop(change.cluster);
            timer.run(change);
        }
        change.settle();
        forget_silent_clients(change.cluster);
    };
    attempt(cluster, wall, all).unwrap_or_else(|| one_by_one(cluster, wall))
}

fn one_by_one(cluster: &mut Cluster, wall: u64) -> Vec<Event> {
    let mut events = Vec::new();
    while let Some(timer) = first_timer(cluster) {
        timer.stop(cluster);
        let attempted = attempt(cluster, wall, |change| {
            timer.run(change);
            change.settle();
        });
        events.extend(attempted.unwrap_or_else(|| give_up(cluster, wall, &timer)));
    }
    // Where forgetting panics, clients stay known.
    let forgotten = attempt(cluster, wall, |change| {
        forget_silent_clients(change.cluster);
    });
    events.extend(forgotten.unwrap_or_default());
    events
}

fn give_up(cluster: &mut Cluster, wall: u64, timer: &DueTimer) -> Vec<Event> {
    let mut change = Transition::new(cluster, wall);
    let path = match timer {
        DueTimer::Member(_, path)
        | DueTimer::Mailbox(_, path)
        | DueTimer::Pace(path)
        | DueTimer::Task(path)
        | DueTimer::Rest(path) => path,
        DueTimer::Departure(Departure { node, .. }) => {
            let text = format!("a rule panicked while the children of {node} ended: please report this bug");
            change.event(EventKind::RulePanicked, None, Some(node), text);
            return change.events;
        }
    };
    // What the panic said may differ from build to build, and the state must not.
    let text = format!(
        "a rule panicked when the delay of {path} was over, which is a bug: it was left out and {path} waits for `pando restart {path}`; please report what the log of a voter says"
    );
    change.event(EventKind::RulePanicked, Some(path), None, text);
    change.reindex(path);
    change.update_index();
    change.events
}

/// What `step` made happen. `None`: it panicked, and the state is as before.
fn attempt(cluster: &mut Cluster, wall: u64, step: impl FnOnce(&mut Transition<'_>)) -> Option<Vec<Event>> {
    let kept = cluster.clone();
    // The state is thrown away after a panic, so nobody sees what it broke.
    let attempted = catch_unwind(AssertUnwindSafe(|| {
        let mut change = Transition::new(cluster, wall);
        step(&mut change);
        change.events
    }));
    attempted.map_err(|_| *cluster = kept).ok()
}

/// What is due.
enum DueTimer {
    /// A delay of a member is over.
    Member(Duration, Path),
    /// The rolling update or the gate of a member.
    Pace(Path),
    /// A pool may take its next turn.
    Rest(Path),
    /// The client of a task is gone.
    Task(Path),
    /// Something of a mailbox.
    Mailbox(Duration, Path),
    /// The next step of a session that ends.
    Departure(Departure),
}

impl DueTimer {
    fn stop(&self, cluster: &mut Cluster) {
        match self {
            Self::Member(at, path) => _ = cluster.timers.remove(&(*at, path.clone())),
            Self::Mailbox(at, path) => _ = cluster.mail_timers.remove(&(*at, path.clone())),
            Self::Pace(path) => {
                cluster.rollouts.set_timer(path, None);
                cluster.gates.stop_timer(path);
            }
            Self::Task(root) => cluster.tasks.remove(root),
            Self::Rest(pool) => {
                cluster.index.turns.set_rest(pool, None);
                if let Some(Body::Supervisor(pool)) =
                    cluster.members.get_mut(pool).map(|at| &mut Arc::make_mut(at).body)
                {
                    pool.rests_until = None;
                }
            }
            Self::Departure(_) => _ = cluster.departures.remove(0),
        }
    }

    fn run(&self, change: &mut Transition<'_>) {
        match self {
            Self::Task(root) => change.abandon_task(root),
            Self::Rest(pool) => {
                change.work += CHILD;
                change.to_turn.insert(pool.clone());
                // Its update may have waited too.
                let updated = crate::state::subtree::entries_within(&change.cluster.rollouts.processes, pool).next();
                change.to_pace.extend(updated.map(|(worker, _)| worker.clone()));
            }
            Self::Departure(departure) => change.continue_departure(departure.clone()),
            Self::Pace(path) => {
                change.work += CHILD;
                change.to_pace.insert(path.clone());
            }
            Self::Member(_, path) => change.delay_is_over(path),
            Self::Mailbox(_, path) => change.mail().mail_due(path),
        }
    }
}

fn first_timer(cluster: &Cluster) -> Option<DueTimer> {
    let due =
        |timers: &imbl::OrdSet<(Duration, Path)>| timers.get_min().filter(|(at, _)| *at <= cluster.head.now).cloned();
    let member = due(&cluster.timers).map(|(at, path)| DueTimer::Member(at, path));
    let member = member.or_else(|| cluster.departures.first().cloned().map(DueTimer::Departure));
    let member = member.or_else(|| due(&cluster.tasks.timers).map(|(_, root)| DueTimer::Task(root)));
    let member = member.or_else(|| due(&cluster.index.turns.timers).map(|(_, pool)| DueTimer::Rest(pool)));
    let pace = || due(&cluster.rollouts.timers).or_else(|| due(&cluster.gates.timers));
    let member = member.or_else(|| pace().map(|(_, path)| DueTimer::Pace(path)));
    member.or_else(|| due(&cluster.mail_timers).map(|(at, path)| DueTimer::Mailbox(at, path)))
}

impl Transition<'_> {
    pub(crate) fn delay_is_over(&mut self, path: &Path) {
        self.reindex(path);
        self.work += CHILD;
        if let Some(pending) = self.cluster.pending_at(path) {
            let order = pending.order;
            self.to_place.insert((order, path.clone()));
        } else if let Some(Supervisor { phase: SupervisorPhase::Delayed { .. }, .. }) = self.cluster.supervisor(path) {
            self.work += CHILD * self.cluster.walk(path).len();
            self.start(path);
        } else if let Some(run) = self.cluster.run(path).filter(|run| run.lost_at().is_some()) {
            self.end_countdown(path, run.clone());
        } else {
            self.time_out(path);
        }
    }
}
