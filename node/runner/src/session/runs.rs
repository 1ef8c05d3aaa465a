//! Tracks the runs on this node under one session.

mod cut_off;
mod handover;
mod kill_times;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pando_node_guard::BootTime;
use pando_node_guard::messages::Outlives;
use pando_protocol::cause::Exit;
use pando_protocol::ids::{Incarnation, Path};
use pando_protocol::session::{Desired, DesiredChanges, Ending, Wanted};
use pando_protocol::spec::ProcessSpec;
use pando_supervision::desired::Local;
use tokio::time::Instant;

use self::cut_off::{LocalHealth, RestartMemory};
pub use self::handover::{PausedStarts, SavedRuns};

/// The runs of a session.
#[derive(Debug, Default)]
pub struct SessionRuns {
    runs: BTreeMap<Incarnation, SessionRun>,
    /// The runs that may still wait for their start. This index avoids a scan of all runs.
    delayed: BTreeSet<Incarnation>,
    /// How the last run of each path ended.
    exits: BTreeMap<Path, LastExit>,
    /// The Raft log index of the newest list of assigned runs that this node has acted on.
    acted_on: u64,
    /// The runs that still exist here although the cluster may have replaced them, for example during an outage. Until
    /// they have ended, new runs cannot use their paths, their ports or their share of the node's capacity.
    orphaned: BTreeSet<Incarnation>,
    health: LocalHealth,
    /// When the guard must have killed each run with `stop_after` whose lease is no longer renewed.
    kill_times: BTreeMap<Incarnation, BootTime>,
    /// The capacity of the node.
    slots: u32,
    paused: PausedStarts,
}

/// The end of the last run of a path on this node.
#[derive(Debug)]
struct LastExit {
    incarnation: Incarnation,
    /// When the run ended. The delay before the next run counts from this time.
    at: Instant,
    /// The run's last lines of standard error. If the child's next run ends with the same lines, its exit report omits
    /// them, because the cluster has them already.
    stderr: Option<String>,
}

#[derive(Debug)]
struct SessionRun {
    path: Path,
    /// The previous run of the child, if that also ran on this node.
    after: Option<Incarnation>,
    /// The backoff delay before the start.
    delay: Duration,
    state: Local,
    /// The newest spec, or `None` if the run will never start.
    spec: Option<Arc<ProcessSpec>>,
    /// Whether the run survives the end of its session.
    outlives: Outlives,
    restarts: RestartMemory,
    /// While the run waits to start, the time at which it is due and the leader's order for it.
    start: Option<(Instant, Wanted)>,
    /// When the start that the leader has ordered in this session is due, until the process has started.
    due: Option<Instant>,
    /// Why this node gives the run back, once it has ordered the start to be withdrawn.
    withdrawn: Option<&'static str>,
    /// The numbers of the deliveries for which this worker has reported no result yet.
    deliveries: BTreeSet<u64>,
}

impl SessionRun {
    fn new(path: Path, state: Local) -> Self {
        let delay = Duration::ZERO;
        let outlives = Outlives::Never;
        let restarts = RestartMemory::default();
        Self {
            path,
            after: None,
            delay,
            state,
            spec: None,
            outlives,
            restarts,
            start: None,
            due: None,
            withdrawn: None,
            deliveries: BTreeSet::new(),
        }
    }

    /// Whether the run must not start until the Raft log shows that this node uses its session. Such a run can outlive
    /// the lease, so the cluster has to know that it may exist.
    fn needs_known_session(&self) -> bool {
        matches!(self.outlives, Outlives::Always | Outlives::Until(_))
    }
}

impl SessionRuns {
    /// Whether to act on this list of assigned runs from the leader. It is refused if its log index is older than that
    /// of the last accepted list.
    pub fn admit(&mut self, desired: &Desired) -> bool {
        let admitted = !self.is_older(desired.index);
        self.acted_on = self.acted_on.max(desired.index);
        admitted
    }

    /// Whether a list with this log index is older than the last accepted one.
    pub fn is_older(&self, index: u64) -> bool {
        index < self.acted_on
    }

    /// Accepts an incremental update to the leader's list of runs for this node. `named` is the length of the list
    /// after the update. This forgets the runs that left the list, and returns the local state of the changed ones.
    ///
    /// It returns `None` and changes nothing if the whole list must be compared instead. That happens if the update
    /// builds on another list than the last one, or if this node would keep a run that the new list lacks.
    pub fn step(&mut self, changes: &DesiredChanges, named: usize) -> Option<BTreeMap<Incarnation, (Path, Local)>> {
        let DesiredChanges { since, changed, gone } = changes;
        let wanted = changed.run.iter().map(|wanted| (&wanted.path, wanted.incarnation));
        let runs: BTreeMap<&Path, Incarnation> = wanted
            .chain(changed.end.iter().map(|ending| (&ending.path, ending.incarnation)))
            .collect();
        let states =
            |(path, number): (&&Path, &Incarnation)| Some((*number, ((*path).clone(), self.state_of(*number)?)));
        let touched: BTreeMap<_, _> = runs.iter().filter_map(states).collect();
        let are_over = gone.iter().all(|number| self.state_of(*number) == Some(Local::Over));
        let new = runs.len() - touched.len();
        if *since != self.acted_on || !are_over || self.runs.len() + new != named + gone.len() {
            return None;
        }
        self.acted_on = changed.index;
        for held in gone.iter().filter_map(|number| self.runs.remove(number)) {
            if !runs.contains_key(&held.path) {
                self.exits.remove(&held.path);
            }
        }
        Some(touched)
    }

    /// The path and local state of each run, which `plan` compares with the leader's list to decide what to start or
    /// stop.
    pub fn states(&self) -> BTreeMap<Incarnation, (Path, Local)> {
        self.runs
            .iter()
            .map(|(number, held)| (*number, (held.path.clone(), held.state)))
            .collect()
    }

    /// Forgets the ended runs that the leader no longer lists in `desired`, because it will never list them again. Also
    /// forgets the last exit of each path that has no further run on this node.
    pub fn forget(&mut self, desired: &Desired) {
        let wanted = desired.run.iter().map(|wanted| (wanted.incarnation, &wanted.path));
        let named: BTreeMap<Incarnation, &Path> = wanted
            .chain(desired.end.iter().map(|ending| (ending.incarnation, &ending.path)))
            .collect();
        self.runs
            .retain(|number, held| held.state != Local::Over || named.contains_key(number));
        let paths: BTreeSet<&Path> = named
            .into_values()
            .chain(self.runs.values().map(|held| &held.path))
            .collect();
        self.exits.retain(|path, _| paths.contains(path));
    }

    /// Schedules the start of a run. Its delay counts from the exit of the previous run if that ran on this node, and
    /// otherwise from `now`.
    pub fn schedule_start(&mut self, wanted: Wanted, now: Instant) {
        let due = match (&wanted.after, self.exits.get(&wanted.path)) {
            (Some(after), Some(last)) if last.incarnation == *after => last.at + wanted.delay,
            _ => now + wanted.delay,
        };
        let number = wanted.incarnation;
        let path = wanted.path.clone();
        let after = wanted.after;
        let delay = wanted.delay;
        let outlives = Outlives::of(&wanted.spec);
        let spec = Some(wanted.spec.clone());
        let start = Some((due, wanted));
        self.delayed.insert(number);
        self.runs.insert(
            number,
            SessionRun {
                after,
                delay,
                spec,
                outlives,
                start,
                due: Some(due),
                ..SessionRun::new(path, Local::Waiting)
            },
        );
    }

    /// Stores and returns the spec for stopping a run, if the stop order brings its own signal and grace period.
    pub fn spec_for_stop(&mut self, ending: &Ending) -> Option<Arc<ProcessSpec>> {
        let (stop_signal, shutdown) = ending.stop?;
        let spec = self.runs.get_mut(&ending.incarnation)?.spec.as_mut()?;
        let own = Arc::make_mut(spec);
        own.stop_signal = stop_signal;
        own.shutdown = shutdown;
        Some(spec.clone())
    }

    /// The newest spec of a run.
    pub fn spec_of(&self, number: Incarnation) -> Option<&ProcessSpec> {
        self.runs.get(&number)?.spec.as_deref()
    }

    /// Stores the specs of `desired`, and returns the running processes whose spec has changed.
    pub fn adapt<'d>(&mut self, desired: &'d Desired) -> Vec<&'d Wanted> {
        let mut changed = Vec::new();
        for wanted in &desired.run {
            let Some(held) = self.runs.get_mut(&wanted.incarnation) else {
                continue;
            };
            if held.spec.as_ref() == Some(&wanted.spec) {
                continue;
            }
            held.spec = Some(wanted.spec.clone());
            match (held.state, &mut held.start) {
                (Local::Waiting, Some((_, waiting))) => waiting.spec = wanted.spec.clone(),
                (Local::Running, _) => changed.push(wanted),
                (Local::Waiting | Local::Stopping | Local::Over, _) => {}
            }
        }
        changed
    }

    /// Whether a waiting run may start only once the Raft log shows that this node uses its session.
    pub fn any_needs_known_session(&self) -> bool {
        self.delayed
            .iter()
            .filter_map(|number| self.runs.get(number))
            .any(|held| held.start.is_some() && held.needs_known_session())
    }

    /// When the next start is due. `is_session_known` says whether the Raft log shows that this node uses its session.
    /// Until it does, runs with `on_disconnect = "keep"` or `stop_after` may not start, and are left out.
    pub fn next_start(&self, is_session_known: bool) -> Option<Instant> {
        let taken = self.taken_by_orphans();
        let waiting = self
            .delayed
            .iter()
            .filter_map(|number| self.runs.get(number))
            .filter(|held| self.paused.allows(held));
        let starts = waiting
            .filter(|held| is_session_known || !held.needs_known_session())
            .filter_map(|held| held.start.as_ref());
        starts
            .filter(|(_, wanted)| taken.as_ref().is_none_or(|taken| taken.admits(wanted)))
            .map(|(at, _)| *at)
            .min()
    }

    /// Takes the runs whose start is due `by` this time, each with its own time, and marks them as running. Runs with
    /// `on_disconnect = "keep"` or `stop_after` are taken only if `is_session_known`, which says that the Raft log shows
    /// that this node uses its session.
    pub fn take_due(&mut self, by: Instant, is_session_known: bool) -> Vec<(Instant, Wanted)> {
        let mut due = Vec::new();
        let mut taken = self.taken_by_orphans();
        self.delayed.retain(|number| {
            let Some(held) = self.runs.get_mut(number) else {
                return false;
            };
            if (is_session_known || !held.needs_known_session())
                && self.paused.allows(held)
                && let Some(start) = held
                    .start
                    .take_if(|(at, wanted)| *at <= by && taken.as_mut().is_none_or(|taken| taken.admit(wanted)))
            {
                debug_assert!(
                    held.state == Local::Waiting,
                    "run {number} may start only while it waits for its start"
                );
                held.state = Local::Running;
                due.push(start);
            }
            held.start.is_some()
        });
        due
    }

    /// Notes that a run will never start.
    pub fn promise(&mut self, path: &Path, number: Incarnation) {
        self.orphaned.remove(&number);
        self.health.forget(number);
        self.runs.insert(number, SessionRun::new(path.clone(), Local::Over));
    }

    /// Notes that the process of a run has started.
    pub fn started(&mut self, number: Incarnation) {
        if let Some(held) = self.runs.get_mut(&number) {
            held.due = None;
            held.withdrawn = None;
        }
    }

    /// The runs that should start and have no process yet, each with the time at which its start is due.
    pub fn unstarted(&self) -> impl Iterator<Item = (Incarnation, &Path, Instant)> {
        let is_wanted = |held: &SessionRun| matches!(held.state, Local::Waiting | Local::Running);
        let runs = self
            .runs
            .iter()
            .filter(move |(_, held)| is_wanted(held) && held.withdrawn.is_none());
        runs.filter_map(|(number, held)| Some((*number, &held.path, held.due?)))
    }

    /// Records why this node cancels an overdue start. Once it is certain that no process has started, the cluster can
    /// place the child elsewhere.
    pub fn withdraw(&mut self, number: Incarnation, why: &'static str) {
        if let Some(held) = self.runs.get_mut(&number) {
            held.withdrawn = Some(why);
        }
    }

    /// Why the start of a run is being withdrawn, if it is.
    pub fn withdrawn(&self, number: Incarnation) -> Option<&'static str> {
        self.runs.get(&number)?.withdrawn
    }

    /// Notes that a run was asked to stop.
    pub fn stopping(&mut self, number: Incarnation) {
        if let Some(held) = self.runs.get_mut(&number) {
            held.state = Local::Stopping;
        }
    }

    /// Notes that all processes of a run are gone. Returns false if the run does not belong to this session. If `exit`
    /// has the same standard error as the child's previous run, that text is removed, because the cluster has it
    /// already.
    pub fn exited(&mut self, path: &Path, number: Incarnation, at: Instant, exit: Option<&mut Exit>) -> bool {
        let Some(held) = self.runs.get_mut(&number) else {
            return false;
        };
        held.restarts.is_wanted = held.state == Local::Running;
        held.state = Local::Over;
        held.start = None;
        held.due = None;
        self.kill_times.remove(&number);
        held.restarts.failure = self.health.ended(number);
        self.orphaned.remove(&number);
        let stderr = exit.as_ref().and_then(|exit| exit.stderr.clone());
        let before = self.exits.insert(
            path.clone(),
            LastExit {
                incarnation: number,
                at,
                stderr: stderr.clone(),
            },
        );
        let is_same = before.is_some_and(|before| Some(before.incarnation) == held.after && before.stderr == stderr);
        if let Some(exit) = exit
            && is_same
        {
            exit.stderr = None;
        }
        true
    }

    /// At the end of a session, forgets all runs except those whose `on_disconnect` lets them continue. Such a run is
    /// kept in three cases:
    ///
    /// - It is running or stopping.
    /// - It waits to start, has `on_disconnect = "continue"`, and needs no resource that an older run holds.
    /// - It has ended and is in `unreported`, which means that the cluster has not confirmed all reports about it.
    pub fn retain_survivors(&mut self, unreported: &BTreeSet<Incarnation>) {
        // Reset the log index, so that the next session's first list of assigned runs is accepted.
        self.acted_on = 0;
        let taken = self.taken_by_orphans();
        let is_free = |(_, wanted): &(Instant, Wanted)| taken.as_ref().is_none_or(|taken| taken.admits(wanted));
        self.runs.retain(|number, held| {
            held.due = None;
            held.outlives != Outlives::Never
                && match held.state {
                    Local::Running | Local::Stopping => true,
                    Local::Over => unreported.contains(number),
                    Local::Waiting => {
                        held.outlives == Outlives::AndRestarts && held.start.as_ref().is_some_and(is_free)
                    }
                }
        });
        self.kill_times.retain(|number, _| self.runs.contains_key(number));
        self.orphaned = self.alive().into_iter().map(|(_, number, _)| number).collect();
        let paths: BTreeSet<&Path> = self.runs.values().map(|held| &held.path).collect();
        self.exits.retain(|path, _| paths.contains(path));
    }

    /// Whether this run is known.
    pub fn holds(&self, number: Incarnation) -> bool {
        self.runs.contains_key(&number)
    }

    /// Whether no run is known.
    pub fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// All known runs.
    pub fn listed(&self) -> BTreeMap<Incarnation, Path> {
        self.runs
            .iter()
            .map(|(number, held)| (*number, held.path.clone()))
            .collect()
    }

    /// The local state of a run.
    pub fn state_of(&self, number: Incarnation) -> Option<Local> {
        self.runs.get(&number).map(|held| held.state)
    }

    /// The path of a run's child.
    pub fn path_of(&self, number: Incarnation) -> Option<&Path> {
        self.runs.get(&number).map(|held| &held.path)
    }

    /// How long a run waited before its start.
    pub fn delay(&self, number: Incarnation) -> Duration {
        self.runs.get(&number).map_or(Duration::ZERO, |held| held.delay)
    }

    /// Whether a run belongs to this session and has not ended.
    pub fn is_alive(&self, number: Incarnation) -> bool {
        self.runs.get(&number).is_some_and(|held| held.state != Local::Over)
    }

    /// The number of runs that are running or stopping.
    pub fn count(&self) -> usize {
        self.runs
            .values()
            .filter(|held| matches!(held.state, Local::Running | Local::Stopping))
            .count()
    }

    /// The run of a path that is running or stopping.
    pub fn running(&self, path: &Path) -> Option<Incarnation> {
        let is_there = |held: &SessionRun| held.path == *path && matches!(held.state, Local::Running | Local::Stopping);
        self.runs
            .iter()
            .find(|(_, held)| is_there(held))
            .map(|(number, _)| *number)
    }

    /// The runs that wait, run or stop, newest first.
    pub fn alive(&self) -> Vec<(Path, Incarnation, Local)> {
        let alive = self.runs.iter().rev().filter(|(_, held)| held.state != Local::Over);
        alive
            .map(|(number, held)| (held.path.clone(), *number, held.state))
            .collect()
    }
}

#[cfg(test)]
mod tests {

    use std::time::Duration;

    use pando_protocol::ids::SessionId;
    use pando_protocol::spec::{Command, MailboxSpec};

    use super::*;

    fn wanted(number: u64, after: Option<u64>, delay: u64) -> Wanted {
        let command = Command {
            program: "true".into(),
            args: vec![],
        };
        Wanted {
            path: "/t/a".parse().unwrap(),
            incarnation: Incarnation(number),
            after: after.map(Incarnation),
            delay: Duration::from_millis(delay),
            spec: Arc::new(ProcessSpec::new(command)),
        }
    }

    #[test]
    fn a_restart_delay_counts_from_when_the_node_saw_the_exit() {
        let mut runs = SessionRuns::default();
        let start = Instant::now();
        runs.schedule_start(wanted(1, None, 0), start);
        assert_eq!(runs.take_due(start, false).len(), 1);
        runs.exited(
            &"/t/a".parse().unwrap(),
            Incarnation(1),
            start + Duration::from_millis(40),
            None,
        );
        runs.schedule_start(wanted(2, Some(1), 100), start + Duration::from_millis(60));
        assert_eq!(runs.next_start(false), Some(start + Duration::from_millis(140)));
    }

    #[test]
    fn an_ended_run_is_remembered_until_the_desired_state_no_longer_lists_it() {
        let mut runs = SessionRuns::default();
        runs.schedule_start(wanted(1, None, 0), Instant::now());
        runs.exited(&"/t/a".parse().unwrap(), Incarnation(1), Instant::now(), None);
        let mut desired = Desired {
            session: SessionId(1),
            index: 5,
            run: vec![wanted(1, None, 0)],
            end: vec![],
        };
        runs.forget(&desired);
        assert_eq!(runs.states().len(), 1);
        desired.run.clear();
        runs.forget(&desired);
        assert_eq!(runs.states().len(), 0);
    }

    #[test]
    fn a_waiting_run_starts_with_the_newest_spec_and_a_running_one_gets_it_once() {
        let mut runs = SessionRuns::default();
        let desired = |prefetch| {
            let mut one = wanted(1, None, 0);
            let mailbox = MailboxSpec {
                prefetch,
                ..MailboxSpec::default()
            };
            one.spec = Arc::new(ProcessSpec {
                mailbox: Some(mailbox),
                ..one.spec.as_ref().clone()
            });
            Desired {
                session: SessionId(1),
                index: 5,
                run: vec![one],
                end: vec![],
            }
        };
        runs.schedule_start(desired(1).run.remove(0), Instant::now());
        assert!(runs.adapt(&desired(2)).is_empty());
        let due = runs.take_due(Instant::now(), false).into_iter();
        assert_eq!(Vec::from_iter(due.map(|(_, wanted)| wanted)), desired(2).run);
        assert!(runs.adapt(&desired(2)).is_empty());
        assert_eq!(runs.adapt(&desired(3)), desired(3).run.iter().collect::<Vec<_>>());
        assert!(runs.adapt(&desired(3)).is_empty());
    }

    #[test]
    fn older_desired_states_are_ignored() {
        let mut runs = SessionRuns::default();
        let desired = |index| Desired {
            session: SessionId(1),
            index,
            run: vec![],
            end: vec![],
        };
        assert!(runs.admit(&desired(7)) && runs.admit(&desired(7)) && !runs.admit(&desired(6)));
    }

    #[test]
    fn the_last_exit_of_a_path_is_forgotten_once_no_further_run_is_assigned() {
        let mut runs = SessionRuns::default();
        runs.schedule_start(wanted(1, None, 0), Instant::now());
        runs.exited(&"/t/a".parse().unwrap(), Incarnation(1), Instant::now(), None);
        let mut desired = Desired {
            session: SessionId(1),
            index: 5,
            run: vec![wanted(2, Some(1), 0)],
            end: vec![],
        };
        runs.forget(&desired);
        assert_eq!(runs.exits.len(), 1);
        desired.run.clear();
        runs.forget(&desired);
        assert_eq!(runs.exits.len(), 0);
    }
}
