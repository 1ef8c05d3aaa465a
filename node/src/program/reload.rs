//! `pando-node reload`: upgrades the running node of this machine in place, and waits for the outcome.

use std::io::{self, Write};
use std::time::Duration;

use anyhow::{Result, bail};
use pando_client::{Client, ClientError};
use pando_node_host::transport::node_port::local_address;
use pando_protocol::handover::{HANDOVER_LEASE, HandoverStage, HandoverStatus, HandoverStep};
use pando_protocol::ids::NodeName;
use pando_protocol::message::{Call, Reply};
use pando_protocol::rejection::Rejection;
use tokio::time::{Instant, sleep};

use crate::config::Arguments;

const CALL_LIMIT: Duration = Duration::from_secs(15);
const POLL_EVERY: Duration = Duration::from_millis(200);

pub async fn run(arguments: Arguments) -> Result<()> {
    let config = arguments.check()?;
    let node = &config.name;
    // A machine may not reach the address that it advertises, so try its socket too. The voters can pass the request on.
    let endpoints = std::iter::once(&config.advertise)
        .chain(config.voters.values())
        .cloned()
        .chain([local_address(config.listen)])
        .collect();
    let client = Client::new(crate::resources::own_identity(&config)?.1, endpoints)?;
    let ask = async |step| -> Result<Box<HandoverStatus>> {
        match client
            .call(
                Call::Handover {
                    node: node.clone(),
                    step,
                },
                CALL_LIMIT,
            )
            .await?
        {
            Reply::Handover(status) => Ok(status),
            _ => bail!("the answer of {node} does not match the request"),
        }
    };
    let status = ask(HandoverStep::Check)
        .await
        .map_err(|error| error.context(format!("{node} is not reloaded, so try `pando node upgrade {node}`")))?;
    // Without a build id after the version, two different builds can have the same name.
    if status.installed.as_ref() == Some(&status.running) && status.running.contains('+') {
        let already = format!("{node} already runs {}", status.running);
        return match &status.stage {
            HandoverStage::Busy(_) => await_outcome(node, ask).await,
            HandoverStage::Failed(why) => {
                bail!("{already}, but its last handover has failed: {why}; a restart or a new build clears this")
            }
            HandoverStage::Idle | HandoverStage::Done { .. } => {
                Ok(writeln!(io::stdout(), "{already}; new settings need a restart")?)
            }
        };
    }
    ask(HandoverStep::Begin { force: false })
        .await
        .map_err(|error| match error.downcast_ref() {
            Some(ClientError::Refused(Rejection::Unknown)) => error.context(format!(
                "{node} may have begun its handover, so reload again to see the outcome"
            )),
            _ => error,
        })?;
    writeln!(
        io::stdout(),
        "{node} extends its lease to at least {HANDOVER_LEASE:?} for the handover"
    )?;
    await_outcome(node, ask).await
}

async fn await_outcome(node: &NodeName, ask: impl AsyncFn(HandoverStep) -> Result<Box<HandoverStatus>>) -> Result<()> {
    let mut answered = Instant::now();
    loop {
        sleep(POLL_EVERY).await;
        match ask(HandoverStep::Watch).await {
            Ok(status) => match status.stage.outcome() {
                Some(Ok(kept)) => {
                    return Ok(writeln!(
                        io::stdout(),
                        "{node} runs {}; children that kept running: {kept}",
                        status.running
                    )?);
                }
                Some(Err(why)) => bail!("the upgrade of {node} has failed: {why}"),
                None => answered = Instant::now(),
            },
            Err(error) if answered.elapsed() > HANDOVER_LEASE => {
                return Err(error.context(format!("{node} has not returned from its handover, so read its log")));
            }
            Err(_) => {}
        }
    }
}
