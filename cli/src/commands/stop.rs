//! `pando stop`: stops a member until it is started again.

use std::time::Duration;

use clap::Args;
use pando_protocol::ids::Path;
use pando_protocol::message::Change;
use tokio::time::Instant;

use crate::connection::{LONGEST_CALL, with};
use crate::context::Target;
use crate::exit::Failure;
use crate::stopping::until_stopped;
use crate::waiting::WaitLimit;
use crate::{differences, human, values};

/// Stops a tree, supervisor or child until `pando start`, even if its supervisor or node restarts
#[derive(Debug, Args)]
pub struct StopCommand {
    /// Tree, supervisor or child
    #[arg(value_parser = values::path)]
    path: Path,
    /// Wait until its last process has ended; without this, the command only begins the stop
    #[arg(long)]
    wait: bool,
    /// How long --wait waits [default: 60s for each child, beyond its shutdown time]
    #[arg(long, value_name = "DURATION", value_parser = human::parse_duration, requires = "wait")]
    timeout: Option<Duration>,
}

impl StopCommand {
    /// Asks for it, and shows what that changes.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        let Self { path, wait, timeout } = self;
        let same = format!("{path} is stopped already: nothing was changed");
        with(target, async |connection| {
            let begun = Instant::now();
            let changed = connection
                .change_within(Change::Stop(path.clone()), timeout.unwrap_or(LONGEST_CALL))
                .await?;
            if wait {
                until_stopped(connection, &path, begun, WaitLimit(timeout), |_| false).await?;
            }
            differences::show(&changed.differences, &same)
        })
        .await
    }
}
