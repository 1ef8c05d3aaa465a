//! `pando dev`: runs a whole cluster on this machine, and kills or restarts its nodes on request.
//!
//! ```text
//!   pando dev ──spawns──► pando-node n1, n2, n3 …       each with its own folder, log and certificate
//!      │  ▲                    │ stdin: a pipe that closes when `pando dev` dies
//!      │  └── dev.sock ◄── pando dev start n2
//!      └── orphans: it adopts the guards of killed nodes, and none outlives it
//! ```
//!
//! The command does not restart nodes, on purpose. A dead node stays dead until the user starts it.

mod cluster;
mod control;
mod kill;
mod layout;
pub mod orphans;
mod ports;
mod process;
mod run;
mod start;
mod walk;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use pando_protocol::ids::NodeName;

use crate::context::{self, Environment, Target};
use crate::exit::Failure;

/// Runs a whole cluster on this machine until Ctrl-C
///
/// A cluster of 1 or 2 nodes has one voter. A larger one has three, or five with --voters 5. All other nodes are
/// agents, which only run children. Ports, certificates and data are kept in one folder and used again by the next run.
/// A node gets a new port only if another `pando dev` has taken its old one.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct DevCommand {
    #[command(subcommand)]
    subcommand: Option<DevSubcommand>,
    /// How many nodes; default: 3, or as many as the folder has
    #[arg(long, value_name = "N", value_parser = nodes)]
    nodes: Option<u8>,
    /// How many of them vote: 1, 3 or 5
    #[arg(long, value_name = "N", value_parser = voters)]
    voters: Option<u8>,
    /// Confine children as real nodes do; without it, only those with confine = true are confined
    #[arg(long)]
    confine: bool,
    #[command(flatten)]
    folder: Folder,
}

/// Where the cluster is kept.
#[derive(Debug, Clone, Default, Args)]
struct Folder {
    /// Folder of the cluster; default: pando/dev in the user's state folder
    #[arg(long = "data", value_name = "DIR", value_parser = crate::values::folder())]
    data: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
enum DevSubcommand {
    /// Kills a node process with SIGKILL; it stays dead
    Kill {
        /// The node
        name: NodeName,
        #[command(flatten)]
        folder: Folder,
    },
    /// Starts a dead node again
    Start {
        /// The node
        name: NodeName,
        #[command(flatten)]
        folder: Folder,
    },
}

impl DevCommand {
    /// Runs a cluster, or kills or starts a node of the one that runs.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        match self.subcommand {
            None => {
                let wanted = layout::RequestedSize {
                    nodes: self.nodes.map(usize::from),
                    voters: self.voters.map(usize::from),
                };
                let environment = Environment::of_process();
                let folder = match self.folder.data {
                    Some(folder) => folder,
                    None => environment.dev_folder()?,
                };
                let name = target.context.clone().unwrap_or_else(|| CONTEXT.into());
                run::run(
                    &std::path::absolute(folder).map_err(Failure::failed)?,
                    wanted,
                    self.confine,
                    &name,
                    &environment,
                )
                .await
            }
            Some(DevSubcommand::Kill { name, folder }) => kill::run(&folder.of_running(target)?, &name),
            Some(DevSubcommand::Start { name, folder }) => start::run(&folder.of_running(target)?, &name).await,
        }
    }
}

impl Folder {
    /// The folder of the cluster that runs: as named, as the context says, or the default.
    fn of_running(self, target: &Target) -> Result<PathBuf, Failure> {
        if let Some(folder) = self.data {
            return Ok(folder);
        }
        let environment = Environment::of_process();
        match context::resolve(target, &environment)
            .ok()
            .and_then(|context| context.data)
        {
            Some(folder) => Ok(folder),
            None => environment.dev_folder(),
        }
    }
}

/// The context that `pando dev` writes, unless `--context` names another.
const CONTEXT: &str = "dev";

fn nodes(text: &str) -> Result<u8, String> {
    match crate::values::number::<u64>(text, "how many nodes")? {
        count @ 1..=MOST_NODES => Ok(count as u8),
        _ => Err(format!("expected 1 to {MOST_NODES} nodes")),
    }
}

/// An ordinary machine runs this many nodes without trouble.
const MOST_NODES: u64 = 32;

fn voters(text: &str) -> Result<u8, String> {
    match text.parse() {
        Ok(voters @ (1 | 3 | 5)) => Ok(voters),
        _ => Err(format!(
            "{text:?}: expected 1, 3 or 5, because an even number of voters can split in half"
        )),
    }
}
