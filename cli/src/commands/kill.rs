//! `pando kill`: sends a signal to the process that runs at a path, to see what the tree does about it.

use clap::Args;
use pando_protocol::ids::Path;
use pando_protocol::spec::Signal;

use crate::connection::with;
use crate::context::Target;
use crate::exit::Failure;
use crate::{output, values};

/// Sends a signal to a child's process; if the process then exits, that counts as its own exit or crash
#[derive(Debug, Args)]
pub struct KillCommand {
    /// The child
    #[arg(value_parser = values::path)]
    path: Path,
    /// Name or number of the signal
    #[arg(default_value = "SIGKILL", value_parser = pando_protocol::input::signal)]
    signal: Signal,
}

impl KillCommand {
    /// Sends it.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        let Self { path, signal } = self;
        let killed = with(target, async |connection| connection.kill(path.clone(), signal).await).await?;
        output::emit(&format!(
            "sent {signal} to {path}: incarnation {} on {}, pid {}\n",
            killed.incarnation, killed.node, killed.pid
        ))
    }
}
