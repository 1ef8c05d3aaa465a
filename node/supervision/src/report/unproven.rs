//! Explains why a run is still unreachable although its node is back.

use pando_protocol::session::Surroundings;

use crate::nodes::unproven::may_end_unreported_runs;
use crate::state::cluster::{Cluster, Run};

/// Why a node that is back cannot prove the end of a run, and what an operator can do.
#[derive(Debug)]
pub struct MissingProof {
    /// What has happened to the node.
    pub cause: String,
    /// How the child starts again.
    pub advice: String,
}

/// Explains an unreachable run, unless its node is still silent.
pub fn missing_proof(cluster: &Cluster, run: &Run) -> Option<MissingProof> {
    let node = &run.node;
    if cluster.nodes.get(node)?.current? <= run.session {
        return None;
    }
    let command = format!("`pando node remove {node} --dead`");
    let Some(surroundings) = cluster.session(node, run.session)?.surroundings else {
        let steps = if may_end_unreported_runs(cluster, node) {
            format!("run {command}")
        } else {
            format!("stop {node}, run {command}, and start {node} again")
        };
        return Some(MissingProof {
            cause: format!("{node} came back without a record of this run"),
            advice: format!("if you know that the process is gone, {steps}"),
        });
    };
    let how = match surroundings {
        Surroundings::SameFolder => {
            "in a new container or without a machine id, which frees only a child with place.stay"
        }
        Surroundings::OtherLock => "with a copy of its data folder or a new guard.lock, so the original may still run",
        Surroundings::OtherMachine => "with another /etc/machine-id, so the original machine may still run",
        Surroundings::OtherUser => "as another user, so it may not see its earlier processes",
    };
    Some(MissingProof {
        cause: format!("{node} came back {how}"),
        advice: format!("if you know that the earlier processes of {node} are gone, run {command}"),
    })
}
