//! `pando start`: lets a stopped member run again.

pub(super) mod still_stopped;

use anyhow::anyhow;
use clap::Args;
use pando_protocol::ids::Path;
use pando_protocol::message::{Change, DifferenceKind};

use self::still_stopped::StillStopped;
use crate::connection::with;
use crate::context::Target;
use crate::exit::Failure;
use crate::waiting::WaitFlags;
use crate::{differences, stderr, values};

/// Starts a tree, supervisor or child that was stopped
///
/// A member below it that was stopped separately needs its own `pando start`.
#[derive(Debug, Args)]
pub struct StartCommand {
    /// Tree, supervisor or child
    #[arg(value_parser = values::path)]
    path: Path,
    #[command(flatten)]
    waiting: WaitFlags,
}

impl StartCommand {
    /// Asks for it, and shows what that changes.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        let Self { path, waiting } = self;
        with(target, async |connection| {
            let wait = waiting.begin(connection);
            let changed = wait.change(Change::Start(path.clone())).await?;
            let stopped = StillStopped::below(connection, &path).await;
            let same = match stopped {
                Some(_) => format!("nothing in {path} was started"),
                None => format!("{path} is not stopped: nothing was changed"),
            };
            differences::show_begun(&changed.differences, &same)?;
            if let Some(StillStopped { advice, is_everything }) = stopped {
                if is_everything && wait.is_wanted {
                    return Err(Failure::failed(anyhow!("nothing runs in {path}: {advice}")));
                }
                stderr::eprint_message(format_args!("pando: {advice}"));
            }
            let mut held = changed
                .differences
                .iter()
                .filter(|one| one.what == DifferenceKind::Changed);
            if wait.is_wanted
                && let Some(above) = held.find_map(|one| one.waits_for.as_ref())
            {
                return Err(Failure::failed(anyhow!(
                    "{path} cannot get ready, because {above} is down: run `pando start {above}`"
                )));
            }
            wait.until_whole(&path, &changed).await
        })
        .await
    }
}
