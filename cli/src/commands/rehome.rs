//! `pando rehome`: changes where a child with `place.stay` stays.

use clap::{ArgGroup, Args};
use pando_protocol::deploy::{NewHome, PlannedChange};
use pando_protocol::ids::{NodeName, Path};
use pando_protocol::message::Change;

use crate::connection::with;
use crate::context::Target;
use crate::exit::Failure;
use crate::{output, values};

/// Lets a child with place.stay start in another folder than before, even in an empty one
///
/// Pando copies no data, so restore the folder first. A child that runs must be stopped.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("home").args(["accept", "to", "release"]).required(true))]
pub struct RehomeCommand {
    /// The child, or one worker of a pool
    #[arg(value_parser = values::path)]
    path: Path,
    /// Take the folder that is on its node now
    #[arg(long)]
    accept: bool,
    /// Take the folder that is on this node, and stay there
    #[arg(long, value_name = "NODE")]
    to: Option<NodeName>,
    /// Start on any node, and stay there
    #[arg(long)]
    release: bool,
}

impl RehomeCommand {
    /// Records the decision.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        let Self {
            path,
            accept,
            to,
            release: _,
        } = self;
        let (place, home) = match to {
            Some(node) => (node.to_string(), NewHome::Node(node)),
            None if accept => ("its node".into(), NewHome::Same),
            None => ("the node where it starts next".into(), NewHome::Any),
        };
        let change = Change::Planned(PlannedChange::Rehome(path.clone(), home));
        with(target, async |connection| connection.change(change).await).await?;
        output::emit(&format!(
            "{path} stays on {place}, with whatever its folder there holds\n"
        ))
    }
}
