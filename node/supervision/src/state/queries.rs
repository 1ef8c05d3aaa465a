//! Questions about one member or node that several subjects ask.

use pando_protocol::ids::{NodeName, Path};
use pando_protocol::spec::Restart;

use crate::state::cluster::{
    Body, Cluster, DownReason, Group, Member, Node, Process, ProcessPhase, Run, Stage, StopReason, Supervisor,
};

/// Whether it runs, or will: neither it nor a supervisor above was stopped by an operator, is being removed, or has ended for
/// good. One that ended starts again where the supervisor above it does.
pub(crate) fn is_to_run(cluster: &Cluster, path: &Path) -> bool {
    let Some(member) = cluster.member(path) else { return false };
    let has_ended = matches!(member.down_reason(), Some(DownReason::Finished | DownReason::Rule | DownReason::Failed));
    let is_over = has_ended && parent_is_up(cluster, path);
    !member.is_held() && !member.removed && !is_over && path.parent().is_none_or(|parent| is_to_run(cluster, &parent))
}

fn parent_is_up(cluster: &Cluster, path: &Path) -> bool {
    path.parent().and_then(|parent| cluster.supervisor(&parent)).is_some_and(Supervisor::is_up)
}

/// Whether a process has a run that no other follows: it is temporary, and nobody asked for it to run again.
pub(crate) fn has_its_last_run(cluster: &Cluster, path: &Path) -> bool {
    let runs_again = |run: &Run| matches!(run.stopping, Some(StopReason::Restart | StopReason::Update));
    is_temporary(cluster, path) && cluster.run(path).is_some_and(|run| !runs_again(run))
}

/// Whether a run goes on, or ends to start again where it is.
pub(crate) fn returns(stopping: Option<StopReason>) -> bool {
    match stopping {
        None | Some(StopReason::Group | StopReason::Restart | StopReason::Update | StopReason::Disconnect) => true,
        Some(
            StopReason::Operator
            | StopReason::Removed
            | StopReason::Supervisor
            | StopReason::Shutdown
            | StopReason::Drain
            | StopReason::Move
            | StopReason::Rebalance
            | StopReason::Timeout,
        ) => false,
    }
}

/// Whether a member is to run on: it and all supervisors above it are neither stopped nor stopping.
pub(crate) fn goes_on(cluster: &Cluster, path: &Path) -> bool {
    let is_up = |member: &Member| !matches!(&member.body, Body::Supervisor(own) if !own.is_up());
    holds_up_to_the_root(cluster, path, |member| !member.is_held() && !member.removed && is_up(member))
}

/// Whether a member exists, and `test` accepts it and all supervisors above it.
fn holds_up_to_the_root(cluster: &Cluster, path: &Path, test: impl Fn(&Member) -> bool) -> bool {
    cluster.member(path).is_some_and(&test) && cluster.members_above(path).all(|(_, above)| test(above))
}

pub(crate) fn is_temporary(cluster: &Cluster, path: &Path) -> bool {
    cluster.member(path).is_some_and(|member| member.restart == Restart::Temporary)
}

/// Whether an operator stopped a member, or one above it, or it is being removed.
pub fn is_held_or_removed(cluster: &Cluster, path: &Path) -> bool {
    !holds_up_to_the_root(cluster, path, |member| !member.is_held() && !member.removed)
}

pub(crate) fn is_finished(member: &Member) -> bool {
    is_down_for(member, DownReason::Finished)
}

/// Whether a member waits for nothing but its turn.
pub fn is_startable(cluster: &Cluster, path: &Path) -> bool {
    cluster
        .member(path)
        .is_some_and(|member| !member.removed && !member.is_held() && is_down_for(member, DownReason::Supervisor))
}

pub(crate) fn is_down_for(member: &Member, reason: DownReason) -> bool {
    member.down_reason() == Some(reason)
}

/// Whether the members after this one may start: it is ready, all below it is, or it is down on purpose.
pub fn is_settled(cluster: &Cluster, path: &Path) -> bool {
    let Some(member) = cluster.member(path) else { return true };
    match &member.body {
        _ if member.removed => !member.is_converting(),
        Body::Process(Process { phase: ProcessPhase::Assigned(run), .. }) => {
            matches!(run.stage, Stage::Ready { .. }) && run.stopping.is_none()
        }
        Body::Supervisor(supervisor) if supervisor.group() == Some(&Group::Settled) => {
            supervisor.children.iter().all(|id| is_settled(cluster, &path.child(id)))
        }
        Body::Process(_) | Body::Supervisor(_) => member.down_reason().is_some_and(|why| why != DownReason::Supervisor),
    }
}

pub(crate) fn is_drained(cluster: &Cluster, node: &NodeName) -> bool {
    cluster.nodes.get(node).is_some_and(|node| node.drained)
}

/// The slots that are neither taken nor kept for somebody.
pub fn free(node: &Node) -> u64 {
    u64::from(node.slots).saturating_sub(used(node))
}

/// The slots that are taken. Children of an older session of the node may still run and take room of it too.
pub(crate) fn used(node: &Node) -> u64 {
    node.sessions.values().map(|session| u64::from(session.used)).sum()
}

pub(crate) fn runs_on(node: &Node) -> Vec<Path> {
    node.sessions.values().flat_map(|session| session.assigned.iter().cloned()).collect()
}
