//! Checks that drains, updates, restarts and moves stop one server at a time, and finish.

use pando_protocol::ids::{NodeName, Path};
use pando_supervision::cluster::{Run, StopReason};
use pando_supervision::{Cluster, EventKind};

use crate::chances;
use crate::clients::SERVERS;
use crate::surroundings::violate;

/// A server that serves is stopped only while all others serve. Its pool has `at_once = 1`.
pub fn takes_turns(before: &Cluster, after: &Cluster) {
    let serves = |cluster: &Cluster, path: &Path| cluster.run(path).is_some_and(Run::serves);
    let has_turn = |path: &&Path| {
        let is_same = |run: &&Run| before.run(path).is_some_and(|old| old.incarnation == run.incarnation);
        let reason = after.run(path).filter(is_same).and_then(|run| run.stopping);
        serves(before, path) && reason.is_some_and(|reason| reason == StopReason::Drain || is_deploy(reason))
    };
    let taken = Vec::from_iter(servers(after).filter(has_turn));
    if !taken.is_empty() {
        chances::note("planned work takes turns");
    }
    let is_regular = |path: &&Path| after.process(path).is_some_and(|process| !process.is_spare);
    let mut others = servers(after)
        .filter(is_regular)
        .filter(|path| taken.first() != Some(path));
    let away = others.find(|path| taken.contains(path) || !(serves(before, path) || serves(after, path)));
    if let Some((first, away)) = taken.first().zip(away) {
        violate(
            "planned work takes turns",
            format!("{first} is stopped while {away} is away"),
        );
    }
}

/// Whether an update, a restart or a move has asked this server to stop.
pub fn is_stopped_for_planned_work(cluster: &Cluster, path: &str) -> bool {
    let run = servers(cluster)
        .find(|server| server.as_str() == path)
        .and_then(|server| cluster.run(server));
    run.and_then(|run| run.stopping)
        .is_some_and(|reason| reason == StopReason::Removed || is_deploy(reason))
}

/// Whether a server still waits for its turn.
pub fn is_under_way(cluster: &Cluster) -> bool {
    !cluster.rollouts.scopes().is_empty()
        || servers(cluster).any(|path| cluster.run(path).is_some_and(|run| run.plan.is_some()))
}

fn is_deploy(reason: StopReason) -> bool {
    matches!(reason, StopReason::Update | StopReason::Restart | StopReason::Rebalance)
}

fn servers(cluster: &Cluster) -> impl Iterator<Item = &Path> {
    cluster
        .members
        .keys()
        .filter(|path| path.index().is_some() && path.as_str().starts_with(SERVERS))
}

/// Whether a drain has stopped this child. The drain itself may have begun and ended between two published states.
pub fn is_stopped_for_drain(cluster: &Cluster, path: &str) -> bool {
    cluster
        .run(&path.parse().expect("a path"))
        .is_some_and(|run| run.stopping == Some(StopReason::Drain))
}

/// Whether a node was drained in the last second. If the log has stalled, no state may show that, because the end of
/// the drain is applied together with its beginning.
pub fn was_just_drained(cluster: &Cluster, node: &NodeName) -> bool {
    let mut recent = cluster
        .events
        .values()
        .rev()
        .take_while(|event| cluster.head.now.saturating_sub(event.at).as_secs() < 1);
    recent.any(|event| event.kind == EventKind::NodeDrained && event.node.as_ref() == Some(node))
}
