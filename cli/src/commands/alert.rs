//! `pando alert`: runs as a child, and calls a command when a problem has lasted and when it has ended.

mod delivery;
mod notices;

use std::time::Duration;

use clap::Args;
use pando_protocol::child::{ErrorKind, NodeClient};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep, timeout};

use self::delivery::Outbox;
use self::notices::Announcer;
use super::work::program;
use crate::exit::Failure;
use crate::human;

const POLL_EVERY: Duration = Duration::from_secs(2);
/// Both steps after SIGTERM fit into the default grace period.
const LAST_STEP_LIMIT: Duration = Duration::from_secs(2);
/// The node answers within seconds, even without a leader.
const ANSWER_LIMIT: Duration = Duration::from_secs(60);

/// Runs as a child, and calls a command when a problem has lasted a minute and when it has ended
///
/// The spec of the child needs `reads_problems = true`. The command gets the problem as JSON on standard input, and as one
/// line of text in $PANDO_PROBLEM. If it fails, it is called again. See docs/problems.md.
#[derive(Debug, Args)]
pub struct AlertCommand {
    /// How long a problem must last before the command is called
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = human::parse_duration)]
    after: Duration,
    /// The program and its arguments
    #[arg(required = true, last = true)]
    command: Vec<String>,
}

impl AlertCommand {
    /// Runs until the node stops it.
    pub async fn run(self) -> Result<(), Failure> {
        let node = NodeClient::connect().await.map_err(Failure::usage)?;
        program::check(&self.command[0]).map_err(Failure::usage)?;
        let outbox = Outbox::default();
        tokio::select! {
            outcome = watch(&node, Announcer::new(self.after), &outbox) => outcome,
            never = outbox.deliver(&self.command) => match never {},
        }
    }
}

/// After SIGTERM, this reads the list once more, and waits briefly for the calls.
async fn watch(node: &NodeClient, mut announcer: Announcer, outbox: &Outbox) -> Result<(), Failure> {
    let mut stop = signal(SignalKind::terminate()).map_err(Failure::failed)?;
    loop {
        let round = async {
            poll(node, &mut announcer, outbox).await?;
            sleep(POLL_EVERY).await;
            Ok::<(), Failure>(())
        };
        tokio::select! {
            outcome = round => outcome?,
            _ = stop.recv() => break,
        }
    }
    announcer.hurry();
    _ = timeout(LAST_STEP_LIMIT, poll(node, &mut announcer, outbox)).await;
    let delivered = timeout(LAST_STEP_LIMIT, outbox.until_empty()).await;
    delivered.map_err(|error| Failure::failed(error).context("this child was stopped before all calls had succeeded"))
}

async fn poll(node: &NodeClient, announcer: &mut Announcer, outbox: &Outbox) -> Result<(), Failure> {
    let (cluster, problems) = match timeout(ANSWER_LIMIT, node.problems()).await {
        Ok(Ok(answer)) => answer,
        Ok(Err(error)) if error.kind == ErrorKind::Forbidden => return Err(Failure::refused(error)),
        Ok(Err(error)) => return Err(Failure::unreached(error).context("the problems cannot be listed")),
        Err(error) => return Err(Failure::unreached(error).context("the node does not answer")),
    };
    for (state, problem) in announcer.review(problems, Instant::now(), human::now()) {
        outbox.push(&cluster, state, problem);
    }
    Ok(())
}
