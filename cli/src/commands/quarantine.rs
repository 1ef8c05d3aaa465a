//! `pando quarantine`: stops a member that is dangerous to start.

use clap::Args;
use pando_protocol::ids::Path;
use pando_protocol::message::Change;

use crate::context::Target;
use crate::exit::Failure;
use crate::{differences, values};

/// Stops a supervisor or child that is dangerous to start, such as one that takes nodes down, and marks it as
/// quarantined
///
/// `pando tree` and `pando explain` show the mark. `pando explain` also shows how many nodes were lost while it ran on
/// them. `pando start` ends the quarantine.
#[derive(Debug, Args)]
pub struct QuarantineCommand {
    /// Tree, supervisor or child
    #[arg(value_parser = values::path)]
    path: Path,
}

impl QuarantineCommand {
    /// Asks for it, and shows what that changes.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        let same = format!("{} was stopped already, and is quarantined now", self.path);
        differences::make(target, Change::Quarantine(self.path), &same).await
    }
}
