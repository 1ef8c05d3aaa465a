//! `pando node undrain`: gives a drained node work again.

use clap::Args;
use pando_protocol::ids::NodeName;
use pando_protocol::message::Change;

use crate::connection::with;
use crate::context::Target;
use crate::exit::Failure;
use crate::output;

/// Lets a drained or avoided node take work again; children that have not left it yet stay, and none move back
#[derive(Debug, Args)]
pub struct Undrain {
    /// The node
    node: NodeName,
}

impl Undrain {
    /// Asks for it.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        with(target, async |connection| {
            connection.change(Change::Undrain(self.node.clone())).await
        })
        .await?;
        output::emit(&format!("{} takes work again\n", self.node))
    }
}
