//! `pando stop`: stops a member until it is started again.

use clap::Args;
use pando_protocol::ids::Path;
use pando_protocol::message::Change;

use crate::connection::with;
use crate::context::Target;
use crate::exit::Failure;
use crate::stopping::until_stopped;
use crate::waiting::{WaitFlags, described, note_beginning};
use crate::{differences, values};

/// Stops a tree, supervisor or child until `pando start`, even if its supervisor or node restarts
#[derive(Debug, Args)]
#[command(mut_arg(
    "wait",
    described("Wait until its last process has ended; without this, the command only begins the stop")
))]
#[command(mut_arg(
    "timeout",
    described("How long --wait waits [default: 60s for each child, beyond its shutdown time]")
))]
pub struct StopCommand {
    /// Tree, supervisor or child
    #[arg(value_parser = values::path)]
    path: Path,
    #[command(flatten)]
    waiting: WaitFlags,
}

impl StopCommand {
    /// Asks for it, and shows what that changes.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        let Self { path, waiting } = self;
        let same = if waiting.wait {
            format!("{path} is stopped already: nothing was changed")
        } else {
            format!("{path} is stopping or stopped already: nothing was changed")
        };
        stop(target, &path, Change::Stop(path.clone()), waiting, &same).await
    }
}

/// Makes a change that stops `path`. The output says "stopped" only after a wait.
pub(super) async fn stop(
    target: &Target,
    path: &Path,
    change: Change,
    waiting: WaitFlags,
    same: &str,
) -> Result<(), Failure> {
    with(target, async |connection| {
        let wait = waiting.begin(connection);
        let changed = wait.change(change).await?;
        if !wait.is_wanted {
            differences::show_begun(&changed.differences, same)?;
            note_beginning(path, &changed);
            return Ok(());
        }
        let waited = until_stopped(connection, path, wait.begun, wait.limit, |_| false).await;
        wait.failed(path, &changed).explain(waited).await?;
        differences::show(&changed.differences, same)
    })
    .await
}
