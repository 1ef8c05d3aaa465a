//! `pando tree`: shows the trees with the state of each member.

mod rows;
mod watch;

use clap::Args;
use pando_protocol::health::HealthScope;
use pando_protocol::ids::Path;
#[cfg(test)]
pub use rows::tests;
pub use rows::{HEADINGS, and_asleep, cells, mailbox_depth, shown_state, stems, style_of};

use crate::connection::{Reading, with};
use crate::context::Target;
use crate::exit::Failure;
use crate::output::OutputFormat;
use crate::{output, values};

/// Shows the trees, with the state, node, uptime and health of each child
#[derive(Debug, Args)]
pub struct TreeCommand {
    /// Only the members at and below this path
    #[arg(value_parser = values::path)]
    path: Option<Path>,
    /// Redraw in place as things happen, until Ctrl-C
    #[arg(long, short)]
    watch: bool,
    /// Also show the memory and CPU that each child uses
    #[arg(long, conflicts_with = "watch")]
    usage: bool,
    #[command(flatten)]
    reading: Reading,
}

impl TreeCommand {
    /// Shows it.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        let Self {
            path,
            watch,
            usage,
            reading,
        } = self;
        with(target, async |connection| {
            if watch {
                return watch::run(connection, path, reading).await;
            }
            let read = if usage {
                connection.usage(path.clone(), reading.freshness()).await?
            } else {
                connection.tree(path.clone(), reading.freshness()).await?
            };
            let health = connection.health(HealthScope::Tree(path), &read.view).await;
            match reading.output {
                OutputFormat::Table => rows::emit(&read.value, &health)?,
                OutputFormat::Json => output::emit_json(&health.rows_json(&read.value))?,
            }
            reading.judge(&read.view)
        })
        .await
    }
}
