//! `pando despawn`: ends a child of a template.

use std::time::Duration;

use clap::Args;
use pando_protocol::ids::{ChildId, Path};
use pando_protocol::message::Change;
use pando_protocol::on_demand::OnDemandChange;
use tokio::time::Instant;

use super::delete::until_gone;
use crate::connection::with;
use crate::context::Target;
use crate::exit::Failure;
use crate::{differences, human, output, values};

/// Stops a spawned child, then forgets it
#[derive(Debug, Args)]
pub struct DespawnCommand {
    /// The child, or its template if a name follows
    #[arg(value_parser = values::path)]
    path: Path,
    /// Name of the child
    name: Option<ChildId>,
    /// Return when the child is gone and its name is free
    #[arg(long)]
    wait: bool,
    /// How long --wait waits
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = human::parse_duration)]
    timeout: Duration,
}

impl DespawnCommand {
    /// Ends the child.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        let child = self.name.map(|name| self.path.child(&name)).unwrap_or(self.path);
        let begun = Instant::now();
        let same = format!("{child} does not exist or is already stopping: nothing was changed");
        let change = Change::OnDemand(OnDemandChange::Despawn(child.clone()));
        if !self.wait {
            return differences::make(target, change, &same).await;
        }
        with(target, async |connection| {
            let changed = connection.change_within(change, self.timeout).await?;
            output::emit(&differences::render(
                &changed.differences,
                &same,
                output::wants_colour(),
            ))?;
            until_gone(connection, &child, begun, self.timeout).await
        })
        .await
    }
}
