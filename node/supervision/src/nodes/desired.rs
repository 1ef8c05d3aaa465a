//! What should run on a node, and what a runner does about it.
//!
//! Work is derived from the state, never from a one-time effect: a runner compares what it is told should run with what it
//! runs, so that a new leader, a reconnecting runner and a restarted node need no path of their own.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pando_protocol::ids::{Incarnation, NodeName, Path, SessionId};
use pando_protocol::session::{Desired, Ending, Wanted};
use pando_protocol::spec::{OnDisconnect, ProcessSpec};

use crate::state::cluster::Cluster;
use crate::state::dependency_waits::DependencyStage;

/// What should run on `node` under `session`, from a state with the log index `index`. `None` where the session is over.
pub fn desired(cluster: &Cluster, node: &NodeName, session: SessionId, index: u64) -> Option<Desired> {
    let standing = cluster.session(node, session)?;
    Some(gather(session, index, standing.assigned.iter().filter_map(|path| assignment(cluster, path))))
}

/// What the cluster wants of one run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Assignment {
    /// It should run.
    Run(Wanted),
    /// It should end.
    End(Ending),
}

impl Assignment {
    /// The run that this is about.
    pub fn incarnation(&self) -> Incarnation {
        match self {
            Self::Run(wanted) => wanted.incarnation,
            Self::End(ending) => ending.incarnation,
        }
    }
}

/// What the cluster wants of the run at `path`, if there is one.
pub fn assignment(cluster: &Cluster, path: &Path) -> Option<Assignment> {
    let (process, run) = (cluster.process(path)?, cluster.run(path).filter(|run| !run.awaits_dependency())?);
    let (path, incarnation) = (path.clone(), run.incarnation);
    Some(match run.stopping.is_some() || run.is_stopped_as_unhealthy() {
        true => Assignment::End(Ending { path, incarnation, stop: run.stop }),
        false => Assignment::Run(Wanted {
            spec: spec_for_node(cluster, &path, &process.spec),
            path,
            incarnation,
            after: run.after,
            delay: if run.dependency_stage == DependencyStage::Passed { Duration::ZERO } else { run.delay },
        }),
    })
}

/// The spec with all that the node needs to know beyond the keys of the process.
fn spec_for_node(cluster: &Cluster, path: &Path, spec: &Arc<ProcessSpec>) -> Arc<ProcessSpec> {
    let mut spec = cluster.spawned.fill_in(path, spec);
    if spec.on_disconnect == OnDisconnect::Continue {
        Arc::make_mut(&mut spec).local_restarts = cluster.member(path).map(|own| Box::new((own.restart, own.backoff)));
    }
    if let Some(time) = spec.job.as_ref().and_then(|_| cluster.process(path)?.occasion()?.time) {
        Arc::make_mut(&mut spec).job.iter_mut().for_each(|job| job.scheduled_for = Some(time));
    }
    spec
}

/// Puts assignments together, in their order.
pub fn gather(session: SessionId, index: u64, assignments: impl IntoIterator<Item = Assignment>) -> Desired {
    let mut desired = Desired { session, index, run: Vec::new(), end: Vec::new() };
    for assignment in assignments {
        match assignment {
            Assignment::Run(wanted) => desired.run.push(wanted),
            Assignment::End(ending) => desired.end.push(ending),
        }
    }
    desired
}

/// How a run stands with the runner that owns it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Local {
    /// It waits out its delay.
    Waiting,
    /// It was started and has not ended.
    Running,
    /// It was asked to end.
    Stopping,
    /// It ended, or it was promised that it never starts; the report is under way.
    Over,
}

/// Something for a runner to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Start it, after its delay.
    Start(Wanted),
    /// Ask it to end.
    Stop(Ending),
    /// It has not started: see to it that it never does, and report so.
    Promise(Ending),
}

/// What a runner does so that what runs becomes what should run. Done twice with its actions carried out, the second time is
/// empty. What is in neither list is older than the state and over for the cluster already: it is stopped, or never started.
pub fn plan(desired: &Desired, local: &BTreeMap<Incarnation, (Path, Local)>) -> Vec<Action> {
    let mut actions = Vec::new();
    for ending in &desired.end {
        match local.get(&ending.incarnation).map(|(_, state)| state) {
            None | Some(Local::Waiting) => actions.push(Action::Promise(ending.clone())),
            Some(Local::Running) => actions.push(Action::Stop(ending.clone())),
            Some(Local::Stopping | Local::Over) => {}
        }
    }
    for wanted in &desired.run {
        if !local.contains_key(&wanted.incarnation) {
            actions.push(Action::Start(wanted.clone()));
        }
    }
    let wanted = desired.run.iter().map(|wanted| wanted.incarnation);
    let named: BTreeSet<Incarnation> = wanted.chain(desired.end.iter().map(|ending| ending.incarnation)).collect();
    for (incarnation, (path, state)) in local {
        if named.contains(incarnation) {
            continue;
        }
        let ending = Ending { path: path.clone(), incarnation: *incarnation, stop: None };
        match state {
            Local::Running => actions.push(Action::Stop(ending)),
            Local::Waiting => actions.push(Action::Promise(ending)),
            Local::Stopping | Local::Over => {}
        }
    }
    actions
}
