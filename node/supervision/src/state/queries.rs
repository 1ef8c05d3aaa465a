//! Answers common questions about one member or node, such as whether a member will run.

use pando_protocol::ids::{NodeName, Path};
use pando_protocol::spec::Restart;

use crate::state::cluster::{
    Body, Cluster, DownReason, Group, Member, Node, Process, ProcessPhase, Run, Stage, StopReason, Supervisor,
};

/// Whether a member runs or will run. This is false if the member or a supervisor above it was stopped by an operator,
/// is being removed, or has ended for good. A member that has ended while its supervisor is not up may still run,
/// because the supervisor starts all its children when it starts again. A sleeping worker does not count.
pub(crate) fn is_to_run(cluster: &Cluster, path: &Path) -> bool {
    let Some(member) = cluster.member(path) else {
        return false;
    };
    let has_ended = matches!(
        member.down_reason(),
        Some(DownReason::Finished | DownReason::Rule | DownReason::Failed)
    );
    let is_over = (has_ended && parent_is_up(cluster, path)) || member.is_asleep();
    !member.is_held() && !member.removed && !is_over && path.parent().is_none_or(|parent| is_to_run(cluster, &parent))
}

/// Whether a member should run. It should, unless it or a supervisor above it is being removed, was stopped on purpose,
/// has finished or sleeps.
pub(crate) fn is_meant_to_run(cluster: &Cluster, path: &Path) -> bool {
    let Some(member) = cluster.member(path) else {
        return false;
    };
    let is_over = member
        .down_reason()
        .is_some_and(|reason| !matches!(reason, DownReason::Supervisor | DownReason::Failed));
    let is_meant = !member.is_held() && !member.removed && !is_over;
    is_meant && path.parent().is_none_or(|parent| is_meant_to_run(cluster, &parent))
}

fn parent_is_up(cluster: &Cluster, path: &Path) -> bool {
    path.parent()
        .and_then(|parent| cluster.supervisor(&parent))
        .is_some_and(Supervisor::is_up)
}

/// Whether the current run of a process is its last, because the process is temporary and no restart or update was
/// requested.
pub(crate) fn has_its_last_run(cluster: &Cluster, path: &Path) -> bool {
    let runs_again = |run: &Run| matches!(run.stopping, Some(StopReason::Restart | StopReason::Update));
    is_temporary(cluster, path) && cluster.run(path).is_some_and(|run| !runs_again(run))
}

/// Whether a run with this stop reason stays on its node, because it either continues or restarts there.
pub(crate) fn returns(stopping: Option<StopReason>) -> bool {
    match stopping {
        None
        | Some(
            StopReason::Group
            | StopReason::Restart
            | StopReason::Update
            | StopReason::Disconnect
            | StopReason::Handover
            | StopReason::Sick,
        ) => true,
        Some(
            StopReason::Operator
            | StopReason::Removed
            | StopReason::Supervisor
            | StopReason::Shutdown
            | StopReason::Drain
            | StopReason::Move
            | StopReason::Rebalance
            | StopReason::Skipped
            | StopReason::Sleep
            | StopReason::Timeout,
        ) => false,
    }
}

/// Whether a member keeps running: neither it nor a supervisor above it is stopped, stopping or being removed.
pub(crate) fn goes_on(cluster: &Cluster, path: &Path) -> bool {
    let is_up = |member: &Member| !matches!(&member.body, Body::Supervisor(own) if !own.is_up());
    holds_up_to_the_root(cluster, path, |member| {
        !member.is_held() && !member.removed && is_up(member)
    })
}

/// Whether a member exists, and `test` accepts it and all supervisors above it.
fn holds_up_to_the_root(cluster: &Cluster, path: &Path, test: impl Fn(&Member) -> bool) -> bool {
    cluster.member(path).is_some_and(&test) && cluster.members_above(path).all(|(_, above)| test(above))
}

pub(crate) fn is_temporary(cluster: &Cluster, path: &Path) -> bool {
    cluster
        .member(path)
        .is_some_and(|member| member.restart == Restart::Temporary)
}

/// Whether this member or a supervisor above it is missing, is being removed, or was stopped by an operator.
pub fn is_held_or_removed(cluster: &Cluster, path: &Path) -> bool {
    !holds_up_to_the_root(cluster, path, |member| !member.is_held() && !member.removed)
}

pub(crate) fn is_finished(member: &Member) -> bool {
    is_down_for(member, DownReason::Finished)
}

/// Whether a member is down only because its supervisor has not started it yet.
pub fn is_startable(cluster: &Cluster, path: &Path) -> bool {
    cluster
        .member(path)
        .is_some_and(|member| !member.removed && !member.is_held() && is_down_for(member, DownReason::Supervisor))
}

pub(crate) fn is_down_for(member: &Member, reason: DownReason) -> bool {
    member.down_reason() == Some(reason)
}

/// Whether this member lets the members after it in its group start. It does if it is ready with everything below it,
/// or if it is down on purpose. A finishing worker still counts as ready.
pub fn is_settled(cluster: &Cluster, path: &Path) -> bool {
    let Some(member) = cluster.member(path) else {
        return true;
    };
    match &member.body {
        _ if cluster.serves_while_finishing(path) => true,
        _ if member.removed => !member.is_converting(),
        Body::Process(Process {
            phase: ProcessPhase::Assigned(run),
            ..
        }) => matches!(run.stage, Stage::Ready { .. }) && run.stopping.is_none(),
        Body::Supervisor(supervisor) if supervisor.group() == Some(&Group::Settled) => supervisor
            .children
            .iter()
            .all(|id| is_settled(cluster, &path.child(id))),
        Body::Process(_) | Body::Supervisor(_) => member.down_reason().is_some_and(|why| why != DownReason::Supervisor),
    }
}

pub(crate) fn is_drained(cluster: &Cluster, node: &NodeName) -> bool {
    cluster.nodes.get(node).is_some_and(|node| node.drained)
}

/// The number of free slots on a node. They are neither used by a run nor reserved for the next run of a child.
pub fn free(node: &Node) -> u64 {
    u64::from(node.slots).saturating_sub(used(node))
}

/// The number of slots on a node that runs use, or that are reserved for the next run of a child. This includes older
/// sessions of the node, whose children may still run.
pub(crate) fn used(node: &Node) -> u64 {
    node.sessions.values().map(|session| u64::from(session.used)).sum()
}

pub(crate) fn runs_on(node: &Node) -> Vec<Path> {
    node.sessions
        .values()
        .flat_map(|session| session.assigned.iter().cloned())
        .collect()
}
