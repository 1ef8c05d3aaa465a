//! `pando revert`: returns a tree to an earlier spec.

use anyhow::anyhow;
use clap::Args;
use pando_protocol::deploy::PlannedChange;
use pando_protocol::ids::{Path, TreeName};
use pando_protocol::message::Change;
use pando_protocol::view::SpecRow;

use crate::connection::{Connection, Read, Reading, with};
use crate::context::Target;
use crate::exit::Failure;
use crate::output::{OutputFormat, Table};
use crate::values::LeftoverFlags;
use crate::waiting::WaitFlags;
use crate::{differences, output, spec_input, stderr, timestamp, values};

/// Restores the last good spec of a tree, at the pace of its rolling updates
///
/// A spec is good once `pando apply --wait` would succeed, unless it spends a restart budget in its first minute. Each
/// further revert goes one more step back. Pando keeps ten specs of each tree, and never drops the last good one.
#[derive(Debug, Args)]
#[command(override_usage = "pando revert [OPTIONS] <TREE>")]
pub struct RevertCommand {
    /// The tree, which is the `name` in its spec
    #[arg(value_parser = values::tree_name)]
    tree: Option<TreeName>,
    /// Restore the spec with this number instead
    #[arg(long = "number", alias = "to", value_name = "NUMBER")]
    #[arg(value_parser = |text: &str| values::number::<u64>(text, "the number of a spec"))]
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
    #[command(flatten)]
    waiting: WaitFlags,
}

impl RevertCommand {
    /// Reverts the tree, or lists its specs.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        let Some(tree) = &self.tree else {
            let example = spec_input::tree_of_this_folder().map_or("shop".into(), |tree| tree.to_string());
            return Err(Failure::usage(anyhow!(
                "name the tree to revert, as in `pando revert {example}`: it is the `name` in its spec, and `pando status` \
                 lists all trees"
            )));
        };
        with(target, async |connection| {
            if self.list {
                self.list(connection, tree).await
            } else {
                self.revert(connection, tree).await
            }
        })
        .await
    }

    async fn revert(&self, connection: &Connection, tree: &TreeName) -> Result<(), Failure> {
        let root = Path::root(tree);
        let wait = self.waiting.begin(connection);
        let tree = tree.clone();
        let to = self.to;
        let leftover = self.leaving.leftover();
        let change = if self.keep_size {
            Change::Planned(PlannedChange::RevertKeepingSizes { tree, to, leftover })
        } else {
            Change::Revert { tree, to, leftover }
        };
        let changed = wait.change(change).await?;
        let same = format!("{root} has that spec now: no child had to be changed");
        differences::show(&changed.differences, &same)?;
        self.name_restored_spec(connection, root.tree()).await;
        wait.until_reverted(&root, &changed).await
    }

    /// The revert is stored by now, so a failed read must not fail the command.
    async fn name_restored_spec(&self, connection: &Connection, tree: TreeName) {
        let Ok(rows) = connection.specs(tree).await.and_then(Read::confirmed) else {
            return;
        };
        let Some(SpecRow { number, complete, .. }) = rows.iter().find(|row| row.current) else {
            return;
        };
        if *complete {
            return stderr::eprint_message(format_args!("pando: the tree returns to spec {number}"));
        }
        let doubt = match self.to {
            Some(_) => format!("spec {number} is not known to work"),
            None => format!("no earlier spec is known to work, so the tree returns to spec {number}"),
        };
        stderr::eprint_message(format_args!(
            "pando: warning: {doubt}; if that spec fails, apply a corrected one"
        ));
    }

    async fn list(&self, connection: &Connection, tree: &TreeName) -> Result<(), Failure> {
        let read = connection.specs(tree.clone()).await?;
        match self.output {
            OutputFormat::Table => output::emit(&render(&read.value, output::wants_colour()))?,
            OutputFormat::Json => output::emit_json(&read.value)?,
        }
        Reading::default().judge(&read.view)
    }
}

fn render(rows: &[SpecRow], colour: bool) -> String {
    let mut table = Table::new(["SPEC", "APPLIED", "GOOD", "ROLE"]);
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
        let good = if *complete { "yes" } else { "no" };
        table.row([
            number.to_string().into(),
            applied.into(),
            good.into(),
            role.unwrap_or_default().into(),
        ]);
    }
    table.render(colour)
}
