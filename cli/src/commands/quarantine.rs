//! `pando quarantine`: stops a member that is dangerous to start.

use clap::Args;
use pando_protocol::ids::Path;
use pando_protocol::message::Change;

use crate::context::Target;
use crate::exit::Failure;
use crate::values;
use crate::waiting::{WaitFlags, described};

/// Stops a supervisor or child that is dangerous to start, such as one that takes nodes down, and marks it as
/// quarantined
///
/// `pando tree` and `pando explain` show the mark. `pando explain` also shows how many nodes were lost while it ran on
/// them. `pando start` ends the quarantine.
#[derive(Debug, Args)]
#[command(mut_arg(
    "wait",
    described("Wait until its last process has ended; without this, the command only begins the stop")
))]
#[command(mut_arg(
    "timeout",
    described("How long --wait waits [default: 60s for each child, beyond its shutdown time]")
))]
pub struct QuarantineCommand {
    /// Tree, supervisor or child
    #[arg(value_parser = values::path)]
    path: Path,
    #[command(flatten)]
    waiting: WaitFlags,
}

impl QuarantineCommand {
    /// Asks for it, and shows what that changes.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        let same = format!("{} was stopped already, and is quarantined now", self.path);
        let change = Change::Quarantine(self.path.clone());
        super::stop::stop(target, &self.path, change, self.waiting, &same).await
    }
}
