//! `pando start`: lets a stopped member run again.

use clap::Args;
use pando_protocol::ids::Path;
use pando_protocol::message::Change;

use crate::context::Target;
use crate::exit::Failure;
use crate::{differences, values};

/// Starts a tree, supervisor or child that was stopped
#[derive(Debug, Args)]
pub struct StartCommand {
    /// Tree, supervisor or child
    #[arg(value_parser = values::path)]
    path: Path,
}

impl StartCommand {
    /// Asks for it, and shows what that changes.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        let same = format!("{} is not stopped: nothing was changed", self.path);
        differences::make(target, Change::Start(self.path), &same).await
    }
}
