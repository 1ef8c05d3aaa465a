//! `pando where`: shows where children run and listen.

use std::collections::BTreeSet;

use clap::Args;
use pando_protocol::ids::Path;
use pando_protocol::service::InstanceRow;
use pando_protocol::view::TreeRow;

use crate::connection::{Reading, with};
use crate::context::Target;
use crate::exit::Failure;
use crate::output::{self, Cell, OutputFormat, Style, Table};
use crate::values;

/// Shows the node, address and ports of each instance of a child, and the address of its service
#[derive(Debug, Args)]
pub struct WhereCommand {
    /// Tree, supervisor or child; default: all children that have ports
    #[arg(value_parser = values::path)]
    path: Option<Path>,
    #[command(flatten)]
    reading: Reading,
}

impl WhereCommand {
    /// Shows them.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        let Self { path, reading } = self;
        let (read, sleepers) = with(target, async |connection| {
            let read = connection.instances(path.clone(), reading.freshness()).await?;
            let mut sleepers = BTreeSet::new();
            if reading.output == OutputFormat::Table && read.value.iter().any(|row| row.node.is_none()) {
                let tree = connection.tree(path.clone(), reading.freshness()).await?.value;
                sleepers.extend(tree.into_iter().filter(TreeRow::is_asleep).map(|row| row.path));
            }
            Ok((read, sleepers))
        })
        .await?;
        match reading.output {
            OutputFormat::Table => output::emit(&render(&read.value, &sleepers, output::wants_colour()))?,
            OutputFormat::Json => output::emit_json(&read.value)?,
        }
        reading.judge(&read.view)
    }
}

/// One line for each port.
fn render(rows: &[InstanceRow], sleepers: &BTreeSet<Path>, colour: bool) -> String {
    if rows.is_empty() {
        return "no child has a port: declare one with ports = { http = \"auto\" }\n".into();
    }
    let mut table = Table::new(["PATH", "NODE", "READY", "PORT", "ADDRESS", "SERVICE"]);
    for row in rows {
        let ports = row.ports.iter().map(|(name, number)| (name.as_str(), *number));
        for (name, number) in ports.chain(row.ports.is_empty().then_some(("", None))) {
            let address = match (&row.host, number) {
                (None, _) => String::new(),
                (Some(host), Some(number)) => format!("{host}:{number}"),
                (Some(host), None) if name.is_empty() => host.clone(),
                (Some(host), None) => format!("{host}:?"),
            };
            let service = if row.served_port.as_deref() == Some(name) {
                row.service.as_deref()
            } else {
                None
            };
            table.row([
                row.path.as_str().into(),
                row.node.as_ref().map(ToString::to_string).unwrap_or_default().into(),
                if row.ready {
                    Cell::styled("yes", Style::Green)
                } else if sleepers.contains(&row.path) {
                    Cell::styled("asleep", Style::Dim)
                } else {
                    Cell::styled("no", Style::Yellow)
                },
                name.into(),
                address.into(),
                service.unwrap_or_default().into(),
            ]);
        }
    }
    table.render(colour)
}
