//! `pando revert`: returns a tree to an earlier spec.

use std::time::Duration;

use clap::Args;
use pando_protocol::deploy::PlannedChange;
use pando_protocol::ids::{Path, TreeName};
use pando_protocol::message::Change;
use pando_protocol::view::SpecRow;
use tokio::time::Instant;

use crate::connection::{Connection, LONGEST_CALL, Reading, with};
use crate::context::Target;
use crate::exit::Failure;
use crate::output::{OutputFormat, Table};
use crate::values::LeftoverFlags;
use crate::waiting::WaitLimit;
use crate::{differences, human, output, timestamp, values, waiting};

/// Restores the previous spec of a tree, at the pace of its rolling updates
///
/// The previous spec is the last one before the current spec that was rolled out completely. Each further revert goes one
/// more step back. Pando keeps ten specs of each tree.
#[derive(Debug, Args)]
pub struct RevertCommand {
    /// The tree
    #[arg(value_parser = values::tree_name)]
    tree: TreeName,
    /// Restore the spec with this number instead
    #[arg(long, value_name = "NUMBER", value_parser = |text: &str| values::number::<u64>(text, "the number of a spec"))]
    to: Option<u64>,
    /// Leave each pool at its present size
    #[arg(long)]
    keep_size: bool,
    /// List the kept specs, and change nothing
    #[arg(long, conflicts_with_all = ["to", "wait", "dead_letter", "purge", "keep_size"])]
    list: bool,
    /// How --list shows the specs
    #[arg(long, value_enum, default_value_t, requires = "list")]
    output: OutputFormat,
    #[command(flatten)]
    leaving: LeftoverFlags,
    /// Wait until the revert has finished and every child that should run is ready
    #[arg(long)]
    wait: bool,
    /// How long --wait waits [default: 60s, or longer while a rolling update is in progress]
    #[arg(long, value_name = "DURATION", value_parser = human::parse_duration)]
    timeout: Option<Duration>,
}

impl RevertCommand {
    /// Reverts the tree, or lists its specs.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        with(target, async |connection| {
            if self.list {
                self.list(connection).await
            } else {
                self.revert(connection).await
            }
        })
        .await
    }

    async fn revert(&self, connection: &Connection) -> Result<(), Failure> {
        let root = Path::root(&self.tree);
        let begun = Instant::now();
        let tree = self.tree.clone();
        let to = self.to;
        let leftover = self.leaving.leftover();
        let change = match self.keep_size {
            true => Change::Planned(PlannedChange::RevertKeepingSizes { tree, to, leftover }),
            false => Change::Revert { tree, to, leftover },
        };
        let timeout = if self.wait { self.timeout } else { None };
        let limit = timeout.unwrap_or(LONGEST_CALL);
        let changed = connection.change_within(change, limit).await?;
        let same = format!("{root} has that spec now: no child had to be changed");
        differences::show(&changed.differences, &same)?;
        if !self.wait {
            return Ok(());
        }
        let settled =
            waiting::until_deployed(connection, &root, begun, WaitLimit(self.timeout), None, Duration::ZERO).await?;
        output::emit(&waiting::whole(&root, &settled))
    }

    async fn list(&self, connection: &Connection) -> Result<(), Failure> {
        let read = connection.specs(self.tree.clone()).await?;
        match self.output {
            OutputFormat::Table => output::emit(&render(&read.value, output::wants_colour()))?,
            OutputFormat::Json => output::emit_json(&read.value)?,
        }
        Reading::default().judge(&read.view)
    }
}

fn render(rows: &[SpecRow], colour: bool) -> String {
    let mut table = Table::new(["SPEC", "APPLIED", "ROLLED OUT", "ROLE"]);
    for SpecRow {
        number,
        applied,
        current,
        previous,
        complete,
    } in rows
    {
        let applied = applied.map_or_else(|| "unknown".into(), timestamp::full);
        let role = [(current, "current"), (previous, "previous")]
            .into_iter()
            .find_map(|(is, role)| is.then_some(role));
        let rolled_out = if *complete { "yes" } else { "no" };
        table.row([
            number.to_string().into(),
            applied.into(),
            rolled_out.into(),
            role.unwrap_or_default().into(),
        ]);
    }
    table.render(colour)
}
