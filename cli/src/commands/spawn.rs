//! `pando spawn`: starts a child of a template.

use std::time::Duration;

use anyhow::anyhow;
use clap::Args;
use pando_protocol::ids::{ChildId, Path};
use pando_protocol::message::Change;
use pando_protocol::on_demand::{OnDemandChange, assignments};
use tokio::time::Instant;

use super::delete::says_gone;
use crate::connection::with;
use crate::context::Target;
use crate::exit::Failure;
use crate::waiting::{self, WaitLimit};
use crate::{differences, human, output, values};

/// Starts a named child from a template
#[derive(Debug, Args)]
pub struct SpawnCommand {
    /// The template: a child whose spec has the key `max_children`
    #[arg(value_parser = values::path)]
    template: Path,
    /// Name of the new child
    name: ChildId,
    /// Value of a parameter, which the child finds in `$PANDO_PARAM_NAME`; may be repeated
    #[arg(long, value_name = "NAME=VALUE")]
    set: Vec<String>,
    /// Wait until the child is ready
    #[arg(long)]
    wait: bool,
    /// How long --wait waits
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = human::parse_duration)]
    timeout: Duration,
}

impl SpawnCommand {
    /// Spawns the child.
    ///
    /// # Errors
    /// The cluster refuses it or cannot be reached, or the child does not become ready.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        let (child, begun) = (self.template.child(&self.name), Instant::now());
        let values = assignments(&self.set).map_err(|why| Failure::usage(anyhow!("--set: {why}")))?;
        let change = Change::OnDemand(OnDemandChange::Spawn(child.clone(), values));
        differences::make(target, change, &format!("{child} exists already: nothing was changed")).await?;
        if !self.wait {
            return Ok(());
        }
        let limit = WaitLimit(Some(self.timeout));
        match with(target, async |connection| waiting::until_whole(connection, &child, begun, limit).await).await {
            Err(failure) if says_gone(&failure) => {
                Err(Failure::failed(anyhow!("{child} has ended and is gone: `pando events` shows how it ended")))
            }
            settled => output::emit(&waiting::whole(&child, &settled?)),
        }
    }
}
