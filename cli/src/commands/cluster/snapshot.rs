//! `pando cluster snapshot`: saves, inspects and restores backups.

mod restore;
mod save;

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use pando_protocol::backup::BackupSummary;
use pando_protocol::backup::restore::VerifiedBackup;
use pando_protocol::safe_text::one_line;

use crate::connection::with;
use crate::context::Target;
use crate::exit::Failure;
use crate::output::{self, OutputFormat};
use crate::{human, timestamp};

/// Saves, inspects and restores backups
#[derive(Debug, Args)]
pub struct SnapshotCommand {
    #[command(subcommand)]
    verb: SnapshotVerb,
}

#[derive(Debug, Subcommand)]
enum SnapshotVerb {
    /// Saves a backup of the running cluster into a file that only you can read
    Save {
        /// The file; an older backup of this name is replaced once the new one is complete
        file: PathBuf,
        /// Needs no leader: saves everything that the answering voter has, although the last changes may be missing.
        /// For a stopped voter, use `pando-node backup`
        #[arg(long)]
        stale: bool,
    },
    /// Verifies a backup and shows what it contains; needs no cluster
    Inspect {
        /// The backup
        file: PathBuf,
        /// How data is shown
        #[arg(long, value_enum, default_value_t)]
        output: OutputFormat,
    },
    /// Restores a backup into a running cluster that is empty, and starts its trees
    ///
    /// Stop the cluster that the backup comes from first. Otherwise every child runs twice.
    Restore {
        /// The backup
        file: PathBuf,
    },
}

impl SnapshotCommand {
    /// Does what was asked with a backup.
    ///
    /// # Errors
    /// The file cannot be used, or the cluster refuses or cannot be reached.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        match self.verb {
            SnapshotVerb::Save { file, stale } => {
                with(target, async |connection| save::save(connection, &file, stale).await).await?;
                output::emit(&format!("saved {}: {}\n", file.display(), contents(&verified(&file)?.summary)))
            }
            SnapshotVerb::Inspect { file, output: OutputFormat::Table } => {
                output::emit(&render(&verified(&file)?.summary))
            }
            SnapshotVerb::Inspect { file, output: OutputFormat::Json } => output::emit_json(&verified(&file)?.summary),
            SnapshotVerb::Restore { file } => {
                let mut backup = verified(&file)?;
                with(target, async |connection| restore::restore(connection, &file, &mut backup).await).await?;
                output::emit(&format!(
                    "restored {}\n`pando tree` shows how the children start\n",
                    contents(&backup.summary)
                ))
            }
        }
    }
}

fn verified(path: &Path) -> Result<VerifiedBackup, Failure> {
    let read = || match path.metadata()?.is_file() {
        true => VerifiedBackup::read(File::open(path)?),
        false => Err(io::Error::other("it is not a regular file: name the file of a backup")),
    };
    read().map_err(|error| unusable(path, error))
}

fn render(summary: &BackupSummary) -> String {
    let BackupSummary { cluster, saved_at, build, rules, state_bytes, .. } = summary;
    format!(
        "cluster   {}\nsaved     {} ({})\nbuild     {}, version {rules} of the rules\ncontents  {}\n\
             state     {} MiB\nchecksum  correct\n",
        one_line(cluster),
        timestamp::full(*saved_at),
        human::ago(*saved_at, human::now()),
        one_line(build),
        contents(summary),
        state_bytes.div_ceil(1 << 20),
    )
}

fn contents(summary: &BackupSummary) -> String {
    let BackupSummary { trees, children, mailboxes, messages, dead_letters, files, .. } = *summary;
    let counts = [
        (trees, "tree", "trees"),
        (children, "child", "children"),
        (mailboxes, "mailbox", "mailboxes"),
        (messages, "message", "messages"),
        (dead_letters, "dead letter", "dead letters"),
        (files, "file", "files"),
    ];
    counts.map(|(count, one, many)| format!("{count} {}", if count == 1 { one } else { many })).join(", ")
}

fn unusable(path: &Path, error: io::Error) -> Failure {
    Failure::usage(error).context(format!("cannot use {}", path.display()))
}
