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
use crate::waiting::{self, WaitFlags, WaitProgress, described};
use crate::{left_data, output};

/// Stops everything in a tree, then deletes the tree
#[derive(Debug, Args)]
#[command(mut_arg("wait", described("Wait until its last process is gone")))]
#[command(mut_arg("timeout", described("How long --wait waits [default: 60s]")))]
pub struct DeleteCommand {
    /// Name of the tree
    #[arg(value_parser = tree_name)]
    tree: TreeName,
    #[command(flatten)]
    leaving: LeftoverFlags,
    #[command(flatten)]
    waiting: WaitFlags,
}

impl DeleteCommand {
    /// Deletes the tree.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        with(target, async |connection| {
            let root = Path::root(&self.tree);
            let change = Change::delete(self.tree.clone(), self.leaving.leftover());
            let wait = self.waiting.begin(connection);
            let changed = wait.change(change).await?;
            left_data::warn(&changed.differences);
            if !wait.is_wanted {
                return output::emit(&format!("{root} is being deleted\n"));
            }
            let waited = until_gone(connection, &root, wait.begun, wait.limit.time()).await;
            wait.failed(&root, &changed).explain(waited).await?;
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
