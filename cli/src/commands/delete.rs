//! `pando delete`: stops a tree and forgets it.

use std::time::Duration;

use clap::Args;
use pando_protocol::ids::{Path, TreeName};
use pando_protocol::message::{Change, Freshness};
use tokio::time::Instant;

use crate::connection::{Connection, unconfirmed, with};
use crate::context::Target;
use crate::exit::Failure;
use crate::values::{LeftoverFlags, tree_name};
use crate::waiting::{self, WaitProgress};
use crate::{human, left_data, output};

/// Stops everything in a tree, then deletes the tree
#[derive(Debug, Args)]
pub struct DeleteCommand {
    /// Name of the tree
    #[arg(value_parser = tree_name)]
    tree: TreeName,
    #[command(flatten)]
    leaving: LeftoverFlags,
    /// Return when its last process is gone
    #[arg(long)]
    wait: bool,
    /// How long --wait waits, from the start of the command
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = human::parse_duration)]
    timeout: Duration,
}

impl DeleteCommand {
    /// Deletes the tree.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        with(target, async |connection| {
            let root = Path::root(&self.tree);
            let change = Change::delete(self.tree.clone(), self.leaving.leftover());
            let begun = Instant::now();
            if !self.wait {
                left_data::warn(&connection.change(change).await?.differences);
                return output::emit(&format!("{root} is being deleted\n"));
            }
            left_data::warn(&connection.change_within(change, self.timeout).await?.differences);
            until_gone(connection, &root, begun, self.timeout).await?;
            output::emit(&format!("{root} is gone\n"))
        })
        .await
    }
}

pub(super) async fn until_gone(
    connection: &Connection,
    root: &Path,
    begun: Instant,
    limit: Duration,
) -> Result<(), Failure> {
    waiting::until(&format!("{root} to be gone"), begun, limit, async || {
        let read = match connection.tree(Some(root.clone()), Freshness::Linearizable).await {
            Ok(read) => read,
            Err(failure) if failure.is_gone() => return Ok(WaitProgress::There(())),
            Err(failure) => return Err(failure),
        };
        if !read.view.confirmed {
            return Ok(WaitProgress::Unsure(unconfirmed(&read.view)));
        }
        if read.value.is_empty() {
            return Ok(WaitProgress::There(()));
        }
        let running: Vec<&str> = read
            .value
            .iter()
            .filter(|row| row.incarnation.is_some())
            .map(|row| row.path.as_str())
            .collect();
        let first = running.iter().take(3).copied().collect::<Vec<_>>().join(", ");
        Ok(WaitProgress::NotYet(format!(
            "{} still stopping: {first}",
            running.len()
        )))
    })
    .await
}
