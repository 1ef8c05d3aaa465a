//! `pando start`: lets a stopped member run again.

use std::time::Duration;

use anyhow::anyhow;
use clap::Args;
use pando_protocol::ids::Path;
use pando_protocol::message::{Change, DifferenceKind};
use tokio::time::Instant;

use crate::connection::{LONGEST_CALL, with};
use crate::context::Target;
use crate::exit::Failure;
use crate::waiting::WaitLimit;
use crate::{differences, human, output, values, waiting};

/// Starts a tree, supervisor or child that was stopped
#[derive(Debug, Args)]
pub struct StartCommand {
    /// Tree, supervisor or child
    #[arg(value_parser = values::path)]
    path: Path,
    /// Wait until everything that should run is ready
    #[arg(long)]
    wait: bool,
    /// How long --wait waits [default: 60s beyond the times in the spec]
    #[arg(long, value_name = "DURATION", value_parser = human::parse_duration, requires = "wait")]
    timeout: Option<Duration>,
}

impl StartCommand {
    /// Asks for it, and shows what that changes.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        let Self { path, wait, timeout } = self;
        let same = format!("{path} is not stopped: nothing was changed");
        with(target, async |connection| {
            let begun = Instant::now();
            let changed = connection
                .change_within(Change::Start(path.clone()), timeout.unwrap_or(LONGEST_CALL))
                .await?;
            differences::show(&changed.differences, &same)?;
            if !wait {
                return Ok(());
            }
            let mut held = changed
                .differences
                .iter()
                .filter(|one| one.what == DifferenceKind::Changed);
            if let Some(above) = held.find_map(|one| one.waits_for.as_ref()) {
                return Err(Failure::failed(anyhow!(
                    "{path} cannot get ready, because {above} is down: run `pando start {above}`"
                )));
            }
            let settled = waiting::until_whole(connection, &path, begun, WaitLimit(timeout)).await?;
            output::emit(&waiting::whole(&path, &settled))
        })
        .await
    }
}
