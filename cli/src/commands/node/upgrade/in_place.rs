//! Upgrades a node in place. The node takes all its steps, and the command follows them.

use std::time::Duration;

use anyhow::anyhow;
use pando_protocol::handover::{HANDOVER_LEASE, HandoverStage, HandoverStatus, HandoverStep};
use pando_protocol::ids::NodeName;
use pando_protocol::message::Freshness;
use pando_protocol::rejection::Rejection;
use pando_protocol::view::State;
use tokio::time::Instant;

use super::session_of;
use crate::connection::Connection;
use crate::exit::{Code, Failure};
use crate::output::emit;
use crate::stderr;
use crate::waiting::{self, WaitProgress};

/// A node checks its new program and the other voters before it shows a handover. If it shows none for this long after
/// a lost reply, the request has probably not arrived, and the command fails.
const BEGIN_LIMIT: Duration = Duration::from_secs(20);

/// While a handover lasts, the command looks this often for the child that holds it up.
const LOOK_EVERY: Duration = Duration::from_secs(2);

/// Asks the node whether it can be upgraded in place.
pub async fn check(connection: &Connection, node: &NodeName) -> Result<HandoverStatus, Failure> {
    let mut status = connection.handover(node, HandoverStep::Check).await?;
    // A guard outlives the handovers of its node, which came with release 0.8. That release calls itself 0.1.0.
    if status.guard.starts_with("0.1.") || status.guard.starts_with("0.9.") {
        status.obstacle = Some(format!("its guard still runs {}, which is too old", status.guard));
    }
    Ok(status)
}

/// Begins the handover, and waits until the new program has renewed the lease.
pub async fn hand_over(connection: &Connection, node: &NodeName, force: bool, limit: Duration) -> Result<(), Failure> {
    let earlier = begin(connection, node, force).await?;
    emit(&format!(
        "{node} extends its lease to at least {HANDOVER_LEASE:?} for the handover; if its machine dies now, the failover takes that long\n"
    ))?;
    let status = follow(connection, node, earlier, limit).await?;
    if status.guard == status.running {
        Ok(())
    } else {
        name_guard(&status.guard)
    }
}

/// Reports the last handover of a node that already runs its installed build. It waits for one that is under way.
pub async fn report_last(
    connection: &Connection,
    node: &NodeName,
    stage: &HandoverStage,
    limit: Duration,
) -> Result<(), Failure> {
    match stage {
        HandoverStage::Busy(_) => {
            follow(connection, node, None, limit).await?;
        }
        HandoverStage::Failed(why) => {
            stderr::eprint_message(format_args!(
                "pando: warning: the last handover of {node} has failed: {why}"
            ));
        }
        HandoverStage::Idle | HandoverStage::Done { .. } => {}
    }
    Ok(())
}

/// Waits for the end of a handover. It has not begun while the node shows the status `earlier`.
async fn follow(
    connection: &Connection,
    node: &NodeName,
    mut earlier: Option<HandoverStatus>,
    limit: Duration,
) -> Result<HandoverStatus, Failure> {
    let asked = Instant::now();
    let failed = |why: &str| Failure {
        code: Some(Code::Failed),
        error: Some(anyhow!("the upgrade of {node} has failed: {why}")),
    };
    let mut looked = asked;
    let mut detail = String::new();
    let poll = async || {
        let Ok(status) = connection.handover(node, HandoverStep::Watch).await else {
            return match session_of(connection, node).await? {
                Some(_) => Ok(WaitProgress::NotYet("its new program does not answer yet".into())),
                None => Err(failed(
                    "it is down, and its children start again as after a crash: read the node's log",
                )),
            };
        };
        if earlier.as_ref() == Some(&status) {
            let unsure = format!("the reply of {node} was lost, and it shows no new handover");
            if asked.elapsed() > BEGIN_LIMIT {
                return Err(Failure::failed(anyhow!("{unsure}: run this command again")));
            }
            return Ok(WaitProgress::NotYet(unsure));
        }
        earlier = None;
        match (status.stage.outcome().transpose().map_err(failed)?, &status.stage) {
            // The node has its own limit for each step.
            (_, HandoverStage::Busy(what)) => {
                if looked.elapsed() >= LOOK_EVERY && !status.stage.is_frozen() {
                    detail = slow_stop(connection, node).await.unwrap_or_default();
                    looked = Instant::now();
                }
                Ok(WaitProgress::UnderWay(format!("{what}{detail}")))
            }
            (kept, _) => Ok(WaitProgress::There((kept.unwrap_or(0), status))),
        }
    };
    let (kept, status) = waiting::until(&format!("the handover of {node}"), asked, limit, poll).await?;
    emit(&format!(
        "{node} runs {}; children that kept running: {kept}\n",
        status.running
    ))?;
    Ok(status)
}

/// Says what a stopping child of the node waits for, such as a message. The text continues a sentence.
async fn slow_stop(connection: &Connection, node: &NodeName) -> Option<String> {
    let rows = waiting::look_briefly(connection.tree(None, Freshness::Linearizable))
        .await?
        .value;
    let row = rows
        .iter()
        .find(|row| row.state == State::Stopping && row.node.as_ref() == Some(node))?;
    Some(format!("; {} waits: {}", row.path, row.waiting.as_ref()?))
}

/// Asks the node to begin. If the reply is lost, this returns the status from before the request. The node keeps
/// showing the outcome of its last handover, so only another status proves that it has begun.
async fn begin(connection: &Connection, node: &NodeName, force: bool) -> Result<Option<HandoverStatus>, Failure> {
    let earlier = connection.handover(node, HandoverStep::Watch).await?;
    match connection.handover(node, HandoverStep::Begin { force }).await {
        Ok(_) => Ok(None),
        Err(failure) if failure.rejection() == Some(&Rejection::Unknown) => {
            let was_under_way = matches!(earlier.stage, HandoverStage::Busy(_));
            Ok((!was_under_way).then_some(earlier))
        }
        Err(failure) => Err(failure),
    }
}

/// Says that the guard has another build than its node.
pub fn name_guard(build: &str) -> Result<(), Failure> {
    emit(&format!(
        "its guard still runs {build}; --restart replaces the guard too\n"
    ))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use pando_protocol::message::{Call, Reply};

    use super::*;
    use crate::scripted_node::{ScriptedAnswer, ScriptedCluster};

    const DONE: HandoverStage = HandoverStage::Done { kept: 3 };
    const AMPLE: Duration = Duration::from_secs(60);

    /// A node whose reply to the start is lost. It shows these stages in turn, and stays at the last one.
    fn node_with(stages: Vec<HandoverStage>) -> ScriptedCluster {
        let watched = AtomicUsize::new(0);
        ScriptedCluster::start(1, move |call, _| {
            if matches!(
                call,
                Call::Handover {
                    step: HandoverStep::Begin { .. },
                    ..
                }
            ) {
                return ScriptedAnswer::Answer(Box::new(Err(Rejection::Unknown)));
            }
            let status = HandoverStatus {
                stage: stages[watched.fetch_add(1, Ordering::SeqCst).min(stages.len() - 1)].clone(),
                ..HandoverStatus::default()
            };
            ScriptedAnswer::Answer(Box::new(Ok(Reply::Handover(Box::new(status)))))
        })
    }

    async fn hand_over_without_reply(stages: Vec<HandoverStage>, limit: Duration) -> Result<(), Failure> {
        let cluster = node_with(stages);
        let connection = Connection::to(&cluster.context()).unwrap();
        hand_over(&connection, &"n1".parse().unwrap(), false, limit).await
    }

    #[tokio::test]
    async fn a_handover_is_followed_although_the_reply_to_its_start_is_lost() {
        for earlier in [
            HandoverStage::Idle,
            DONE,
            HandoverStage::Failed("its disk hangs".into()),
        ] {
            let stages = vec![
                earlier.clone(),
                earlier,
                HandoverStage::Busy("it has just begun".into()),
                DONE,
            ];
            hand_over_without_reply(stages, AMPLE).await.unwrap();
        }
    }

    #[tokio::test]
    async fn a_repeated_upgrade_ends_as_the_handover_that_is_under_way() {
        let busy = HandoverStage::Busy("it renews its lease".into());
        for (end, succeeds) in [
            (DONE, true),
            (HandoverStage::Failed("its lease has ended".into()), false),
        ] {
            let cluster = node_with(vec![busy.clone(), end]);
            let connection = Connection::to(&cluster.context()).unwrap();
            assert_eq!(
                report_last(&connection, &"n1".parse().unwrap(), &busy, AMPLE)
                    .await
                    .is_ok(),
                succeeds
            );
        }
    }

    #[tokio::test]
    async fn the_success_of_an_earlier_handover_does_not_count_after_a_lost_reply() {
        let failure = hand_over_without_reply(vec![DONE], Duration::from_secs(2))
            .await
            .unwrap_err();
        assert!(failure.error.unwrap().to_string().contains("shows no new handover"));
    }
}
