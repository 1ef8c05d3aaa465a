//! Starts and stops runs to match the leader's list of what should run on this node.
//! It reports to the cluster what happens to them.

use std::collections::BTreeSet;
use std::time::Duration;

use pando_node_guard::messages::{FromGuard, RunId, ToGuard};
use pando_protocol::ids::{Incarnation, Path, SessionId};
use pando_protocol::session::{Desired, DesiredChanges, Observation, Wanted};
use pando_supervision::desired::{Action, Local, plan};
use tokio::time::Instant;

use super::giving_back::given_back;
use super::surviving::{never_started, plan_with};
use super::{Runner, SessionState};
use crate::error::{RunnerError, Silence};
use crate::messages::{ChildEvent, ChildOrder, Processes, RunStart};
use crate::voters::assignments::Assignments;

/// The node delays its report that a child has restarted by up to the backoff delay divided by this number. If the
/// child crashes again meanwhile, the restart and the crash share one Raft log entry.
const START_REPORTED_WITHIN: u32 = 4;
/// The longest delay for the report of a restart.
const START_REPORTED_AT_LATEST: Duration = Duration::from_millis(100);

impl<P: Processes> Runner<P> {
    /// Starts and stops runs so that they match `desired`.
    pub(super) fn act(&mut self, desired: &Desired) {
        let SessionState::Held(session) = &mut self.state else {
            return;
        };
        if !session.runs.admit(desired) {
            return;
        }
        session.newest = session.adoption.is_some().then(|| desired.clone());
        let actions = plan_with(desired, &session.runs, session.adoption.as_ref());
        self.carry_out(actions, desired);
        // Forget the ended runs that the leader no longer lists. Skip this while the session is still taking over runs
        // from an older session. The leader may then omit an ended run and list it again later, and a node that had
        // forgotten the run would start it a second time.
        if let SessionState::Held(session) = &mut self.state
            && session.adoption.is_none()
        {
            session.runs.forget(desired);
        }
    }

    /// Starts and stops runs after the leader has sent changes to its list of what should run here. If all other runs
    /// are known to match, only the changed ones are compared. Otherwise this compares the whole list `all`.
    pub(super) fn act_on_changes(&mut self, changes: &DesiredChanges, all: &Assignments) {
        let SessionState::Held(session) = &mut self.state else {
            return;
        };
        let changed = &changes.changed;
        let touched = if session.adoption.is_none() {
            session.runs.step(changes, all.count())
        } else {
            None
        };
        match touched {
            Some(touched) => self.carry_out(plan(changed, &touched), changed),
            None => self.act(&all.whole(changed.session, changed.index)),
        }
    }

    fn carry_out(&mut self, actions: Vec<Action>, desired: &Desired) {
        let SessionState::Held(session) = &mut self.state else {
            return;
        };
        let now = self.processes.now();
        session.runs.set_slots(self.facts.slots);
        for (incarnation, limit) in session.runs.confirm(desired) {
            let run = RunId { incarnation, probe: 0 };
            self.processes.order(ChildOrder::SendToGuard(ToGuard::Limit {
                run,
                session: session.id,
                limit,
            }));
        }
        let asked_for: BTreeSet<Incarnation> = desired.end.iter().map(|ending| ending.incarnation).collect();
        for action in actions {
            match action {
                Action::Start(wanted) => session.runs.schedule_start(wanted, Instant::now()),
                Action::Stop(ending) => {
                    if let Some(spec) = session.runs.spec_for_stop(&ending) {
                        self.processes.order(ChildOrder::Adapt(ending.incarnation, spec));
                    }
                    if !asked_for.contains(&ending.incarnation) {
                        session.runs.mark_orphaned(ending.incarnation);
                    }
                    session.runs.stopping(ending.incarnation);
                    self.processes.order(session.finishing.stop_order(ending.incarnation));
                }
                Action::Promise(ending) => {
                    session.runs.promise(&ending.path, ending.incarnation);
                    let path = ending.path;
                    let incarnation = ending.incarnation;
                    session.observe(&self.voters, now, Observation::NeverStarted { path, incarnation });
                }
            }
        }
        for wanted in session.runs.adapt(desired) {
            self.processes
                .order(ChildOrder::Adapt(wanted.incarnation, wanted.spec.clone()));
        }
        self.give_back_dropped_runs(desired);
    }

    /// Compares the runs with the leader's newest list once more, after the cluster has confirmed that this session
    /// took over the runs of an older one. Any of those runs that the list lacks is stopped now.
    pub(super) fn act_again(&mut self) {
        let SessionState::Held(session) = &mut self.state else {
            return;
        };
        if let Some(newest) = session.newest.take() {
            self.act(&newest);
        }
    }

    /// Starts the runs whose delay is over, or ends so soon that they can be prepared.
    pub(super) fn start_due(&mut self) {
        let SessionState::Held(session) = &mut self.state else {
            return self.supervise_alone();
        };
        // Start nothing during a shutdown, because the cluster will withdraw the runs that still wait. Also start
        // nothing before the session is recorded on disk.
        if session.leaving.is_some() || !self.record.is_saved() {
            return;
        }
        // A run that can outlive the lease may start only once the cluster knows that the node uses this session.
        // Otherwise the cluster could assume that it never started, and start a second copy. Any report under the
        // session tells the cluster, so send an empty one if there was none yet. The record comes first, because a node
        // can prove the end only of a session that it finds there.
        if !session.outbox.has_observed() && session.runs.any_needs_known_session() {
            let begun = Observation::Kept {
                sessions: Vec::new(),
                runs: Vec::new(),
            };
            session.observe(&self.voters, self.processes.now(), begun);
        }
        let by = Instant::now() + self.processes.lead();
        for (due, wanted) in session.runs.take_due(by, session.is_known) {
            debug_assert!(
                session.is_known || !wanted.spec.on_disconnect.delays_replacement(),
                "{} starts before the log shows that its session was begun",
                wanted.path
            );
            order_start(&self.processes, session.id, due, wanted);
        }
    }

    /// While the node has no session, this restarts the children with `on_disconnect = "continue"` that have ended or
    /// are unhealthy.
    fn supervise_alone(&mut self) {
        if self.leaves_since.is_some() {
            return;
        }
        let Some(session) = self.survivors.sessions().last().copied() else {
            return;
        };
        for incarnation in self.survivors.runs.take_unhealthy() {
            tracing::warn!(run = %incarnation, "stopping a child that fails its liveness check while this node is cut off");
            self.processes.order(ChildOrder::Stop(incarnation));
        }
        let by = Instant::now() + self.processes.lead();
        for (due, wanted) in self.survivors.runs.take_due(by, false) {
            let Wanted { path, incarnation, .. } = &wanted;
            debug_assert!(
                wanted.spec.on_disconnect == pando_protocol::spec::OnDisconnect::Continue,
                "{path} starts without a lease, but must not run twice"
            );
            tracing::warn!(%path, run = %incarnation, "restarting a child while this node is cut off");
            order_start(&self.processes, session, due, wanted);
        }
    }

    /// Reports that the guard is stopping a run because the lease was not renewed within the run's `stop_after`. The
    /// cluster must learn that before the exit, or it would count a crash.
    fn overdue(&mut self, incarnation: Incarnation) {
        let Some(path) = self.runs().path_of(incarnation).cloned() else {
            return;
        };
        tracing::warn!(%path, run = %incarnation, "the lease was not renewed within stop_after: the guard stops this child");
        if self.runs().state_of(incarnation) == Some(Local::Running) {
            self.runs().stopping(incarnation);
            self.observe(Observation::Stopping { path, incarnation });
        }
    }

    /// Handles an event of a run or of the guard.
    pub(super) fn handle_child_event(&mut self, event: ChildEvent) -> Result<(), RunnerError> {
        match event {
            ChildEvent::GuardLost { nothing_left: true } => {
                return Err(RunnerError::GuardLost {
                    over: self.own_sessions(),
                });
            }
            ChildEvent::GuardLost { nothing_left: false } => return Err(RunnerError::NotCleanedUp(Silence::Dead)),
            ChildEvent::Guard(FromGuard::Overdue { run }) => self.overdue(run.incarnation),
            ChildEvent::Guard(FromGuard::TooLate { run }) => self.give_back_starved_run(run.incarnation),
            // `handle_guard_event` has handled the other messages of the guard.
            ChildEvent::Guard(_) => {}
            ChildEvent::Observed(observation) => match observation {
                Observation::Started { incarnation, .. } => self.started(incarnation, observation),
                Observation::NeverStarted { path, incarnation } => self.never_started(path, incarnation),
                Observation::Checked {
                    incarnation,
                    ref failure,
                    ..
                } => {
                    self.runs().checked(incarnation, failure.as_ref());
                    self.observe_alive(incarnation, observation);
                }
                Observation::Ready { incarnation, .. }
                | Observation::Rechecked { incarnation, .. }
                | Observation::WorkerReady { incarnation, .. } => {
                    self.observe_alive(incarnation, observation);
                }
                _ => self.observe(observation),
            },
            ChildEvent::Settled {
                incarnation,
                settlements,
            } => self.settled(incarnation, settlements),
            ChildEvent::Exited {
                path,
                incarnation,
                mut exit,
                started,
                age,
                may_be_service_stop,
            } => {
                if may_be_service_stop {
                    self.count_as_stopped(&path, incarnation);
                }
                if self
                    .runs()
                    .exited(&path, incarnation, Instant::now() - age, Some(&mut exit))
                {
                    // Send the worker's pending message results first, because the cluster ignores results that follow
                    // its exit.
                    self.flush_settlements();
                    let mut observation = Observation::Exited {
                        path,
                        incarnation,
                        exit,
                        started,
                    };
                    if matches!(self.state, SessionState::Asking(_)) || self.runs().was_unhealthy(incarnation) {
                        observation = self.runs().restart_after(observation);
                    }
                    self.observe(observation);
                }
            }
        }
        Ok(())
    }

    /// Reports to the cluster that a run has started. The report of a restart is delayed briefly, so that it shares one
    /// Raft log entry with the exit if the child crashes again at once.
    fn started(&mut self, incarnation: Incarnation, observation: Observation) {
        let now = self.processes.now();
        self.runs().started(incarnation);
        match &mut self.state {
            SessionState::Held(session) if session.runs.is_alive(incarnation) => {
                let delay = (session.runs.delay(incarnation) / START_REPORTED_WITHIN).min(START_REPORTED_AT_LATEST);
                session.observe_within(delay, &self.voters, now, observation);
            }
            _ => self.observe_alive(incarnation, observation),
        }
    }

    /// Sends the reports that were delayed for batching, if their time is up.
    pub(super) fn send_due_observations(&mut self) {
        let now = self.processes.now();
        if let SessionState::Held(session) = &mut self.state
            && session.outbox.held_until().is_some_and(|until| until <= now)
        {
            session.send_delayed(&self.voters, now);
        }
    }

    fn never_started(&mut self, path: Path, incarnation: Incarnation) {
        let stood = self.runs().state_of(incarnation);
        let withdrawn = self.runs().withdrawn(incarnation);
        let withdrawn = if stood == Some(Local::Running) { withdrawn } else { None };
        if self.runs().exited(&path, incarnation, Instant::now(), None) {
            self.observe(match withdrawn {
                Some(why) => given_back(path, incarnation, why),
                None => never_started(path, incarnation, stood),
            });
        }
    }

    fn observe_alive(&mut self, incarnation: Incarnation, observation: Observation) {
        if self.runs().is_alive(incarnation) {
            self.observe(observation);
        }
    }
}

/// Orders a start whose backoff ends at `due`.
fn order_start(processes: &impl Processes, session: SessionId, due: Instant, wanted: Wanted) {
    let rest = due.saturating_duration_since(Instant::now());
    processes.order(ChildOrder::Start(RunStart {
        path: wanted.path,
        incarnation: wanted.incarnation,
        session,
        spec: wanted.spec,
        not_before: (!rest.is_zero()).then(|| processes.now().plus(rest)),
    }));
}
