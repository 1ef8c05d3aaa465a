//! `pando stop`: stops a member until it is started again.

use clap::Args;
use pando_protocol::ids::Path;
use pando_protocol::message::Change;

use crate::context::Target;
use crate::exit::Failure;
use crate::{differences, values};

/// Stops a tree, supervisor or child until `pando start`, even if its supervisor or node restarts
#[derive(Debug, Args)]
pub struct StopCommand {
    /// Tree, supervisor or child
    #[arg(value_parser = values::path)]
    path: Path,
}

impl StopCommand {
    /// Asks for it, and shows what that changes.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        let same = format!("{} is stopped already: nothing was changed", self.path);
        differences::make(target, Change::Stop(self.path), &same).await
    }
}
