//! Restarts runs with `on_disconnect = "continue"` while the node is cut off from the cluster.
//!
//! After the node has reconnected, the cluster may already have replaced some of its runs. These *orphaned* runs still
//! use paths, ports and slots (units of the node's capacity). A new run that needs those must wait.

use std::collections::{BTreeMap, BTreeSet};

use pando_node_guard::messages::{Outlives, StopLimit};
use pando_protocol::human;
use pando_protocol::ids::{Incarnation, Path};
use pando_protocol::session::{Desired, LocalRestart, Observation, Wanted};
use pando_protocol::spec::ProcessSpec;
use pando_supervision::desired::Local;
use pando_supervision::nodes::cut_off::restarts_locally;
use pando_supervision::state::intensity::{delay, pseudo_random};

use super::{SessionRun, SessionRuns};

/// The facts from which a node that is cut off from the cluster decides whether and when to restart a run by itself.
#[derive(Debug, Default)]
pub(super) struct RestartMemory {
    /// Whether the process ended without a stop order from the cluster or from the node's shutdown.
    pub is_wanted: bool,
    /// The failure of the liveness check, if this node stopped the process because of it.
    pub failure: Option<String>,
    /// The number of restarts in a row, which is the exponent of the next backoff delay.
    delays: u32,
}

/// Tracks the failed liveness checks of runs with `on_disconnect = "continue"`, which the node restarts by itself while
/// it is cut off. As in a connected cluster, only one unhealthy worker of a pool restarts at a time.
#[derive(Debug, Default)]
pub(super) struct LocalHealth {
    /// The runs that fail their check and have not been stopped.
    failing: BTreeMap<Incarnation, String>,
    /// The runs that this node is stopping for a failed liveness check, each with the error of that check.
    stopped: BTreeMap<Incarnation, String>,
    /// The runs that this node is restarting for a failed liveness check, until their next check. Each maps to the path
    /// of its pool, or to its own path if it has none. No other run of that pool is stopped meanwhile.
    turns: BTreeMap<Incarnation, Path>,
}

impl LocalHealth {
    /// Whether this node is stopping a run for its failed check.
    pub fn is_stopping_any(&self) -> bool {
        !self.stopped.is_empty()
    }

    /// Notes that the process of a run has ended. If this node stopped it for a failed liveness check, this returns the
    /// error of that check. A pool restarts only one unhealthy worker at a time. If this run was that worker and has
    /// now ended for another reason, the next unhealthy worker gets its turn.
    pub fn ended(&mut self, number: Incarnation) -> Option<String> {
        self.failing.remove(&number);
        self.stopped
            .remove(&number)
            .or_else(|| self.turns.remove(&number).and(None))
    }

    pub fn forget(&mut self, number: Incarnation) {
        self.ended(number);
        self.turns.remove(&number);
    }
}

/// The paths, ports and slots of orphaned runs, which still exist here although the cluster may have replaced them. A
/// new run that needs any of these must wait.
#[derive(Default)]
pub(super) struct TakenByOrphans {
    orphaned: BTreeSet<Incarnation>,
    paths: BTreeSet<Path>,
    ports: BTreeSet<u16>,
    free_slots: u32,
}

impl TakenByOrphans {
    /// Whether the given run may start now. It must wait if it needs a path, a port or node capacity that is held by an
    /// orphan, which is an old run that the cluster may have replaced. An orphan itself may always restart, because it
    /// already holds its resources.
    pub fn admits(
        &self,
        Wanted {
            path,
            incarnation,
            spec,
            ..
        }: &Wanted,
    ) -> bool {
        let has_its_ports = || fixed_ports(path, spec).all(|port| !self.ports.contains(&port));
        self.orphaned.contains(incarnation)
            || (spec.slots <= self.free_slots && !self.paths.contains(path) && has_its_ports())
    }

    /// Whether the run may start now, without a conflict with old runs that the cluster may have replaced. If so, this
    /// also subtracts the run's slots from the node's free capacity.
    pub fn admit(&mut self, wanted: &Wanted) -> bool {
        let is_admitted = self.admits(wanted);
        if is_admitted && !self.orphaned.contains(&wanted.incarnation) {
            self.free_slots -= wanted.spec.slots;
        }
        is_admitted
    }
}

impl SessionRuns {
    /// Sets the capacity of the node.
    pub fn set_slots(&mut self, slots: u32) {
        self.slots = slots;
    }

    /// Marks a run that is being stopped because the leader no longer lists it. Until it has ended, new runs cannot use
    /// its path, its ports or its share of the node's capacity.
    pub fn mark_orphaned(&mut self, number: Incarnation) {
        self.orphaned.insert(number);
    }

    /// Notes that the cluster has assigned the runs in `desired` to the current session. Returns the `stop_after`
    /// limits (how long a run may continue without a lease renewal) that the guard must be sent. A limit is sent if it
    /// has changed, or if its run came from an older session and must now follow this session's lease.
    pub fn confirm(&mut self, desired: &Desired) -> Vec<(Incarnation, StopLimit)> {
        let wanted = desired
            .run
            .iter()
            .map(|wanted| (wanted.incarnation, Some(Outlives::of(&wanted.spec))));
        let mut limits = Vec::new();
        for (number, newest) in wanted.chain(desired.end.iter().map(|ending| (ending.incarnation, None))) {
            let was_orphaned = self.orphaned.remove(&number);
            self.kill_times.remove(&number);
            let Some(SessionRun {
                outlives: Outlives::Until(limit),
                ..
            }) = self.runs.get_mut(&number)
            else {
                continue;
            };
            // Take the `stop_after` limit from the newest spec. A run that is being stopped keeps its old limit,
            // because the cluster uses that one to compute when the run must be gone.
            let newest = if let Some(Outlives::Until(newest)) = newest {
                newest
            } else {
                *limit
            };
            if std::mem::replace(limit, newest) != newest || was_orphaned {
                limits.push((number, newest));
            }
        }
        limits
    }

    /// The paths, ports and slots held by runs that the cluster may have replaced, but that still exist here. Returns
    /// `None` if there are no such runs, or if no other run waits to start.
    pub(super) fn taken_by_orphans(&self) -> Option<TakenByOrphans> {
        if self.orphaned.is_empty() || self.delayed.iter().all(|number| self.orphaned.contains(number)) {
            return None;
        }
        let mut taken = TakenByOrphans {
            orphaned: self.orphaned.clone(),
            free_slots: self.slots,
            ..Default::default()
        };
        for (number, held) in &self.runs {
            let Some(spec) = &held.spec else { continue };
            let is_orphaned = self.orphaned.contains(number);
            if is_orphaned {
                taken.paths.insert(held.path.clone());
                taken.ports.extend(fixed_ports(&held.path, spec));
            }
            if is_orphaned || matches!(held.state, Local::Running | Local::Stopping) {
                taken.free_slots = taken.free_slots.saturating_sub(spec.slots);
            }
        }
        Some(taken)
    }

    /// Notes the result of a liveness check.
    pub fn checked(&mut self, number: Incarnation, failure: Option<&String>) {
        let continues = self
            .runs
            .get(&number)
            .is_some_and(|held| held.outlives == Outlives::AndRestarts);
        if continues && !self.health.stopped.contains_key(&number) {
            self.health.forget(number);
            self.health.failing.extend(failure.map(|why| (number, why.clone())));
        }
    }

    /// Returns the runs that must now be stopped for a failed liveness check, at most one for each pool, and marks them
    /// as being stopped.
    pub fn take_unhealthy(&mut self) -> Vec<Incarnation> {
        let LocalHealth {
            failing,
            stopped,
            turns,
        } = &mut self.health;
        let is_in = |number: &Incarnation, state| self.runs.get(number).is_some_and(|held| held.state == state);
        failing.retain(|number, _| is_in(number, Local::Running));
        if failing.is_empty() {
            return Vec::new();
        }
        turns.retain(|number, _| is_in(number, Local::Running) || is_in(number, Local::Waiting));
        let mut busy: BTreeSet<Path> = turns.values().cloned().collect();
        let mut due = Vec::new();
        failing.retain(|number, why| {
            let path = &self.runs[number].path;
            let unit = path.index().and(path.parent()).unwrap_or_else(|| path.clone());
            let has_turn = busy.insert(unit.clone());
            if has_turn {
                turns.insert(*number, unit);
                stopped.insert(*number, std::mem::take(why));
                due.push(*number);
            }
            !has_turn
        });
        due
    }

    /// Whether this node stopped the last process of the run for failing its liveness check.
    pub fn was_unhealthy(&self, number: Incarnation) -> bool {
        self.runs
            .get(&number)
            .is_some_and(|held| held.restarts.failure.is_some())
    }

    /// If `observation` is an exit after which this node restarts the run by itself, this schedules the start and
    /// returns the report of the restart. Any other observation is returned unchanged.
    pub fn restart_after(&mut self, observation: Observation) -> Observation {
        self.plan_restart(&observation)
            .map_or(observation, |restart| Observation::Restarted(Box::new(restart)))
    }

    fn plan_restart(&mut self, observation: &Observation) -> Option<LocalRestart> {
        let Observation::Exited {
            path,
            incarnation,
            exit,
            ..
        } = observation
        else {
            return None;
        };
        let held = self
            .runs
            .get(incarnation)
            .filter(|held| held.state == Local::Over && held.restarts.is_wanted)?;
        if held.outlives != Outlives::AndRestarts {
            return None;
        }
        let spec = held.spec.clone()?;
        let (restart, backoff) = **spec.local_restarts.as_ref()?;
        let ended = self.exits.get(path).filter(|last| last.incarnation == *incarnation)?.at;
        // Do not restart the run if the cluster has already learned of the exit and assigned the child's next run here.
        let has_successor = self
            .runs
            .values()
            .any(|other| other.path == *path && other.state != Local::Over);
        if has_successor || !restarts_locally(&spec, restart, exit, held.restarts.failure.is_some()) {
            return None;
        }
        let held = self.runs.get_mut(incarnation)?;
        if exit.healthy.is_some_and(|healthy| healthy >= backoff.reset_after) {
            held.restarts.delays = 0;
        }
        let at = human::now().saturating_sub(u64::try_from(ended.elapsed().as_millis()).unwrap_or(0));
        let delay = delay(&backoff, held.restarts.delays, pseudo_random(path, at));
        held.restarts.delays = held.restarts.delays.saturating_add(1);
        let path = path.clone();
        let incarnation = *incarnation;
        held.state = Local::Waiting;
        held.start = Some((
            ended + delay,
            Wanted {
                path: path.clone(),
                incarnation,
                after: None,
                delay,
                spec,
            },
        ));
        self.delayed.insert(incarnation);
        // `acted_on` is 0 if the leader has sent no list of runs since the last session ended. The cluster may then
        // have replaced this run. Mark it as orphaned, which makes new runs wait if they need its resources.
        self.orphaned.extend((self.acted_on == 0).then_some(incarnation));
        let mut restart = LocalRestart::new(path, incarnation, exit.clone(), delay, at);
        restart.failure = held.restarts.failure.take();
        Some(restart)
    }
}

fn fixed_ports<'a>(path: &'a Path, spec: &'a ProcessSpec) -> impl Iterator<Item = u16> + 'a {
    spec.all_ports().filter_map(|port| spec.port_at(&port, path))
}
