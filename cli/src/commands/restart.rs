//! `pando restart`: stops and starts a member afresh.

use std::time::Duration;

use clap::Args;
use pando_protocol::ids::Path;
use pando_protocol::message::Change;
use tokio::time::Instant;

use crate::connection::{LONGEST_CALL, with};
use crate::context::Target;
use crate::exit::Failure;
use crate::waiting::WaitLimit;
use crate::{differences, human, output, values, waiting};

/// Restarts a tree, supervisor or child, and resets its restart budget and backoff; also clears a failed tree
///
/// A pool with the key update restarts its workers in turn.
#[derive(Debug, Args)]
pub struct RestartCommand {
    /// Tree, supervisor or child
    #[arg(value_parser = values::path)]
    path: Path,
    /// Wait until everything has restarted and is ready
    #[arg(long)]
    wait: bool,
    /// How long --wait waits [default: 60s for each worker, beyond the times in the spec]
    #[arg(long, value_name = "DURATION", value_parser = human::parse_duration, requires = "wait")]
    timeout: Option<Duration>,
}

impl RestartCommand {
    /// Asks for it, and shows what that changes.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        let Self { path, wait, timeout } = self;
        with(target, async |connection| {
            let begun = Instant::now();
            let changed = connection
                .change_within(Change::Restart(path.clone()), timeout.unwrap_or(LONGEST_CALL))
                .await?;
            let same = format!("{path} is restarting");
            output::emit(&differences::render(
                &changed.differences,
                &same,
                output::wants_colour(),
            ))?;
            if !wait {
                return Ok(());
            }
            let settled = waiting::until_whole(connection, &path, begun, WaitLimit(timeout)).await?;
            output::emit(&waiting::whole(&path, &settled))
        })
        .await
    }
}
