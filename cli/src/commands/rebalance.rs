//! `pando rebalance`: spreads children over the nodes again.

use std::time::Duration;

use anyhow::anyhow;
use clap::Args;
use pando_protocol::deploy::{Move, MoveGoal};
use pando_protocol::ids::Path;

use crate::connection::{Connection, Reading, with};
use crate::context::Target;
use crate::exit::Failure;
use crate::waiting::WaitLimit;
use crate::{human, moving, output, values};

/// Moves children to nodes that have returned or joined, one after the other
///
/// The processes of a pool move in turn, so the pool keeps serving. A single child is briefly down, and leaves its scratch
/// folders behind. Jobs, temporary and spawned children, and children that restart or stay together do not move.
#[derive(Debug, Args)]
pub struct RebalanceCommand {
    /// Move only children at and below this path
    #[arg(value_parser = values::path)]
    path: Option<Path>,
    /// Print the moves, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// How long to wait for each pool or child [default: 60s for each process, beyond the times in its spec]
    #[arg(long, value_name = "DURATION", value_parser = human::parse_duration)]
    timeout: Option<Duration>,
}

impl RebalanceCommand {
    /// Makes the moves, or prints them.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        with(target, async |connection| {
            connection.let_reads_wait_for_leader();
            let moves = connection.moves(MoveGoal::Rebalance(self.path)).await?.confirmed()?;
            if moves.is_empty() {
                output::emit("no move would spread the children better\n")?;
                return explain_avoided(connection).await;
            }
            if self.dry_run {
                output::emit(&moving::render(&moves))?;
                return explain_avoided(connection).await;
            }
            let outcome = moving::make(connection, &moves, WaitLimit(self.timeout)).await?;
            output::emit(&format!("made {}\n", human::count(outcome.made as u64, "move")))?;
            explain_avoided(connection).await?;
            let Some(Move { path, from, to }) = outcome.failed.first() else {
                return Ok(());
            };
            Err(Failure::failed(anyhow!(
                "{} failed: {path} stays on {from}, because {to} could not take it or get its files, or because it has \
                 restarted meanwhile: see `pando explain {path}`, and run this command again",
                human::count(outcome.failed.len() as u64, "move")
            )))
        })
        .await
    }
}

/// Says which nodes have got no children, because they are avoided.
async fn explain_avoided(connection: &Connection) -> Result<(), Failure> {
    let avoided = connection.avoided_nodes(Reading::default().freshness()).await?;
    if avoided.is_empty() {
        return Ok(());
    }
    let advice = "an avoided node gets no children: wait, or run `pando node undrain NODE` if it is well again\n";
    output::emit(&(super::node::describe_avoided(&avoided, "") + advice))
}
