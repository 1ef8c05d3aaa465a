//! `pando node disk`: shows what takes the space on each node, and deletes the folders of children that are gone.

use std::io::{self, IsTerminal};

use anyhow::anyhow;
use clap::Args;
use futures_util::{StreamExt, stream};
use pando_protocol::disk::{DiskUsage, FolderUsage, MAX_FOLDERS};
use pando_protocol::human::{bytes, count};
use pando_protocol::ids::{NodeName, Path};
use pando_protocol::message::Freshness;
use pando_protocol::rejection::Rejection;
use serde::Serialize;

use crate::connection::{Connection, Reading, with};
use crate::context::Target;
use crate::exit::{Code, Failure};
use crate::output::{self, OutputFormat, Table};
use crate::{stderr, values};

/// This many nodes measure at the same time.
const AT_ONCE: usize = 16;
/// The table of all nodes shows this many folders of each.
const LARGEST: usize = 5;

/// Shows what takes the space on the disk of each node, and can delete the folders of children that are gone
#[derive(Debug, Args)]
pub struct DiskCommand {
    /// Only this node, with all its folders
    node: Option<NodeName>,
    /// Delete the folders of children that no tree has any more, with all that they wrote. This asks first, and
    /// skips the data of children with place.stay
    #[arg(long, conflicts_with = "output")]
    prune: bool,
    /// Delete only the folders at and below this path, even those of children with place.stay; may be repeated
    #[arg(long = "folder", value_name = "PATH", value_parser = values::path, requires = "prune")]
    folders: Vec<Path>,
    /// Do not ask
    #[arg(long, short, requires = "prune")]
    yes: bool,
    /// How data is shown
    #[arg(long, value_enum, default_value_t)]
    output: OutputFormat,
}

#[derive(Serialize)]
struct NodeDisk {
    node: NodeName,
    #[serde(flatten)]
    usage: DiskUsage,
}

impl DiskCommand {
    /// Fails if a node is missing from the answer.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        let (disks, outcome) = with(target, async |connection| self.measure(connection).await).await?;
        match self.output {
            _ if self.prune => prune(target, &disks, &self.folders, self.yes).await?,
            OutputFormat::Table => {
                output::emit(&render(&disks, if self.node.is_some() { MAX_FOLDERS } else { LARGEST }))?;
            }
            OutputFormat::Json => output::emit_json(&disks)?,
        }
        outcome
    }

    /// The disks of the nodes that answer, and whether that is the whole truth.
    async fn measure(&self, connection: &Connection) -> Result<(Vec<NodeDisk>, Result<(), Failure>), Failure> {
        let mut nodes = connection.nodes(Freshness::Linearizable).await?;
        nodes
            .value
            .retain(|row| self.node.as_ref().is_none_or(|node| row.name == *node));
        if let Some(node) = self.node.clone()
            && nodes.value.is_empty()
        {
            nodes.confirmed()?;
            return Err(Rejection::NoSuchNode(node).into());
        }
        let ask = stream::iter(nodes.value).map(async |row| match row.session {
            Some(_) => Ok(NodeDisk {
                usage: connection.disk(&row.name, Vec::new()).await?,
                node: row.name,
            }),
            None => Err(Failure::failed(anyhow!(
                "node {} is down, so its disk is left out",
                row.name
            ))),
        });
        let mut outcome = Reading::default().judge(&nodes.view);
        let mut disks = Vec::new();
        for answer in ask.buffered(AT_ONCE).collect::<Vec<_>>().await {
            match answer {
                Ok(disk) => disks.push(disk),
                Err(failure) => {
                    _ = failure.report();
                    outcome = outcome.and(Err(Failure::already_reported(Code::Failed)));
                }
            }
        }
        Ok((disks, outcome))
    }
}

impl NodeDisk {
    fn gone(&self) -> impl Iterator<Item = &FolderUsage> {
        self.usage.folders.iter().filter(|folder| folder.is_gone)
    }

    /// The folders that `--prune` deletes if the operator has named these.
    fn to_prune(&self, named: &[Path]) -> impl Iterator<Item = &FolderUsage> {
        self.gone().filter(move |folder| {
            if named.is_empty() {
                !folder.has_marker
            } else {
                named.iter().any(|top| folder.path.is_within(top))
            }
        })
    }
}

fn render(disks: &[NodeDisk], most_folders: usize) -> String {
    let mut table = Table::new([
        "NODE",
        "SIZE",
        "FREE",
        "FREE INODES",
        "STATE",
        "LOGS",
        "FILES",
        "CHILDREN",
        "OTHER",
    ]);
    for NodeDisk { node, usage } in disks {
        let DiskUsage {
            size,
            free,
            inodes,
            free_inodes,
            state,
            logs,
            files,
            work,
            ..
        } = *usage;
        let other = size.saturating_sub(free + state + logs + files + work);
        let inodes = if inodes == 0 {
            "no limit".into()
        } else {
            format!("{free_inodes} of {inodes}")
        };
        let [size, free, state, logs, files, work, other] = [size, free, state, logs, files, work, other].map(bytes);
        table.row([node.to_string(), size, free, inodes, state, logs, files, work, other].map(Into::into));
        for folder in usage.folders.iter().take(most_folders) {
            table.note(format!(
                "  {}{}{}",
                describe(folder),
                if folder.is_gone { ", gone" } else { "" },
                if folder.has_marker { ", kept for place.stay" } else { "" }
            ));
        }
    }
    let text = table.render(output::wants_colour());
    match total_to_prune(disks, &[]) {
        Some(gone) => {
            format!("{text}children that are gone have left {gone}: `pando node disk --prune` deletes that\n")
        }
        None => text,
    }
}

fn describe(folder: &FolderUsage) -> String {
    format!(
        "{}: {}, {}",
        folder.path,
        bytes(folder.bytes),
        count(folder.inodes, "inode")
    )
}

fn total_to_prune(disks: &[NodeDisk], named: &[Path]) -> Option<String> {
    let sizes: Vec<u64> = disks
        .iter()
        .flat_map(|disk| disk.to_prune(named))
        .map(|folder| folder.bytes)
        .collect();
    (!sizes.is_empty()).then(|| {
        format!(
            "{} with {}",
            count(sizes.len() as u64, "folder"),
            bytes(sizes.iter().sum())
        )
    })
}

async fn prune(target: &Target, disks: &[NodeDisk], named: &[Path], is_confirmed: bool) -> Result<(), Failure> {
    for disk in disks.iter().filter(|disk| disk.usage.folders.len() == MAX_FOLDERS) {
        stderr::eprint_message(format_args!(
            "pando: {} lists only its {MAX_FOLDERS} largest folders",
            disk.node
        ));
    }
    named.iter().try_for_each(|path| ensure_listed(disks, path))?;
    if named.is_empty() {
        disks.iter().for_each(name_skipped);
    }
    let Some(total) = total_to_prune(disks, named) else {
        if disks.iter().any(|disk| disk.gone().next().is_some()) {
            return output::emit("nothing was deleted\n");
        }
        return output::emit("no folder is known to belong to a child that is gone\n");
    };
    for disk in disks {
        disk.to_prune(named)
            .try_for_each(|folder| output::emit(&format!("{} {}\n", disk.node, describe(folder))))?;
    }
    if !is_confirmed {
        confirm(&total)?;
    }
    with(target, async |connection| {
        for disk in disks.iter().filter(|disk| disk.to_prune(named).next().is_some()) {
            connection
                .disk(
                    &disk.node,
                    disk.to_prune(named).map(|folder| folder.path.clone()).collect(),
                )
                .await?;
        }
        output::emit(&format!("deleted {total}\n"))
    })
    .await
}

fn name_skipped(disk: &NodeDisk) {
    let node = &disk.node;
    for FolderUsage { path, .. } in disk.gone().filter(|folder| folder.has_marker) {
        stderr::eprint_message(format_args!(
            "pando: {path} on {node} is skipped, because it holds data of a child with place.stay: \
             `pando node disk {node} --prune --folder {path}` deletes it"
        ));
    }
}

fn ensure_listed(disks: &[NodeDisk], path: &Path) -> Result<(), Failure> {
    let gone = || disks.iter().flat_map(NodeDisk::gone).map(|folder| &folder.path);
    if gone().any(|folder| folder.is_within(path)) {
        return Ok(());
    }
    let why = match gone().find(|above| path.is_within(above)) {
        Some(above) => format!("{path} can be deleted only with all of {above}: name that folder"),
        None => format!("no folder at {path} belongs to a child that is gone: `pando node disk NODE` lists them"),
    };
    Err(Failure::refused(anyhow!("nothing was deleted, because {why}")))
}

fn confirm(total: &str) -> Result<(), Failure> {
    if !io::stdin().is_terminal() {
        return Err(Failure::usage(anyhow!(
            "nothing was deleted, because no terminal can confirm it: add --yes"
        )));
    }
    stderr::eprint_message(format_args!("Delete {total}? This cannot be undone. [y/N]"));
    let mut answer = String::new();
    io::stdin().read_line(&mut answer).map_err(Failure::failed)?;
    match answer.trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Failure::failed(anyhow!("nothing was deleted"))),
    }
}
