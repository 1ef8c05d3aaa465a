//! The upgrade of a node in place. The node takes all its steps, and the command follows them.

use std::time::Duration;

use anyhow::anyhow;
use pando_protocol::added::HANDOVER;
use pando_protocol::handover::{HANDOVER_LEASE, HandoverStage, HandoverStep};
use pando_protocol::ids::NodeName;
use pando_protocol::rejection::Rejection;
use pando_protocol::view::ClusterRow;
use tokio::time::Instant;

use super::{build_of, session_of};
use crate::connection::Connection;
use crate::exit::{Code, Failure};
use crate::output::emit;
use crate::waiting::{self, WaitProgress};

/// What decides between an upgrade in place and a restart.
pub struct UpgradeWay {
    /// Why the node cannot be upgraded in place, if that is so.
    pub obstacle: Option<String>,
    /// The build of the node's guard, if the node tells it.
    pub guard: Option<String>,
}

pub async fn check(connection: &Connection, cluster: &ClusterRow, node: &NodeName) -> Result<UpgradeWay, Failure> {
    let obstacle = if build_of(cluster, node).is_some_and(|build| build.rules < HANDOVER.since) {
        "its running build cannot hand them over".into()
    } else if cluster.rules < Some(HANDOVER.since) {
        format!("the cluster does not use version {} of the rules yet", HANDOVER.since)
    } else {
        match connection.handover(node, HandoverStep::Check).await {
            Ok(status) => return Ok(UpgradeWay { obstacle: status.obstacle, guard: Some(status.guard) }),
            Err(failure) if matches!(failure.rejection(), Some(Rejection::BadRequest(_))) => {
                "the node that answers this command is too old for a handover".into()
            }
            Err(failure) => return Err(failure),
        }
    };
    Ok(UpgradeWay { obstacle: Some(obstacle), guard: None })
}

/// Begins the handover, and waits until the new program has renewed the lease.
pub async fn hand_over(connection: &Connection, node: &NodeName, force: bool, limit: Duration) -> Result<(), Failure> {
    connection.handover(node, HandoverStep::Begin { force }).await?;
    emit(&format!(
        "{node} extends its lease to at least {HANDOVER_LEASE:?} for the handover; if its machine dies now, the failover takes that long\n"
    ))?;
    let failed = |why: &str| Failure {
        code: Some(Code::Failed),
        error: Some(anyhow!("the upgrade of {node} has failed: {why}")),
    };
    let poll = async || {
        let Ok(status) = connection.handover(node, HandoverStep::Watch).await else {
            return match session_of(connection, node).await? {
                Some(_) => Ok(WaitProgress::NotYet("its new program does not answer yet".into())),
                None => Err(failed("it is down, and its children start again as after a crash: read the node's log")),
            };
        };
        match (status.stage.outcome().transpose().map_err(failed)?, &status.stage) {
            // The node has its own limit for each step.
            (_, HandoverStage::Busy(what)) => Ok(WaitProgress::UnderWay(what.clone())),
            (kept, _) => Ok(WaitProgress::There((kept.unwrap_or(0), status))),
        }
    };
    let (kept, status) = waiting::until(&format!("the handover of {node}"), Instant::now(), limit, poll).await?;
    emit(&format!("{node} runs {}; children that kept running: {kept}\n", status.running))?;
    if status.guard == status.running { Ok(()) } else { name_guard(&status.guard) }
}

/// Says that the guard has another build than its node.
pub fn name_guard(build: &str) -> Result<(), Failure> {
    emit(&format!("its guard still runs {build}; --restart replaces the guard too\n"))
}
