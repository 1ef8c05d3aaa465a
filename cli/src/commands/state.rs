//! `pando state`: shows and changes the keys of a mailbox and their state.

mod export;
mod set;

use anyhow::anyhow;
use clap::{Args, Subcommand};
use pando_protocol::ids::Path;
use pando_protocol::keyed::{KeyRow, KeySummary};
use pando_protocol::mail::Payload;
use pando_protocol::message::{Change, Freshness};

use crate::commands::{ask, mailbox};
use crate::connection::{Connection, Reading, with};
use crate::context::Target;
use crate::exit::Failure;
use crate::message_text::preview;
use crate::output::{self, Cell, OutputFormat, Style, Table};
use crate::{human, values};

/// Lists, shows, sets or deletes the state of keys
///
/// Each key of a mailbox can have a state. A worker gets it with every message of that key, and may replace it. To give
/// a message a key, use `pando send --key`.
#[derive(Debug, Args)]
pub struct StateCommand {
    #[command(subcommand)]
    subcommand: StateSubcommand,
}

#[derive(Debug, Subcommand)]
enum StateSubcommand {
    /// Lists the keys that have state or messages, in order; JSON holds their whole states
    Ls {
        /// The worker or pool
        #[arg(value_parser = values::path)]
        path: Path,
        /// List only the first N keys
        #[arg(long, value_name = "N", value_parser = key_count)]
        limit: Option<u32>,
        #[command(flatten)]
        reading: Reading,
    },
    /// Prints the state of a key; a file or a pipe gets its exact bytes
    Show {
        /// The worker or pool
        #[arg(value_parser = values::path)]
        path: Path,
        /// The key
        key: String,
        #[command(flatten)]
        reading: Reading,
    },
    Set(set::SetStates),
    /// Deletes the state of keys for good; their messages are kept
    ///
    /// Nothing is deleted if a named key has no state, or if a worker holds a message of one of the keys. If a key is
    /// always busy, run `pando mailbox pause` first.
    #[command(group = clap::ArgGroup::new("which").required(true))]
    #[command(override_usage = "pando state delete [OPTIONS] <PATH> <KEY...|--all>")]
    Delete {
        /// The worker or pool
        #[arg(value_parser = values::path)]
        path: Path,
        /// The keys
        #[arg(value_name = "KEY", group = "which")]
        keys: Vec<String>,
        /// Delete the state of all keys of the mailbox
        #[arg(long, group = "which")]
        all: bool,
        /// Confirm the deletion; it cannot be undone
        #[arg(long)]
        yes: bool,
    },
}

impl StateCommand {
    /// Lists, shows, sets or deletes.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        with(target, async |connection| match self.subcommand {
            StateSubcommand::Ls { path, limit, reading } => {
                list(connection, &path, limit.unwrap_or(u32::MAX), reading).await
            }
            StateSubcommand::Show { path, key, reading } => show(connection, &path, &key, reading).await,
            StateSubcommand::Set(set) => set.run(connection).await,
            StateSubcommand::Delete { path, keys, all, yes } => {
                delete(connection, &path, (!all).then_some(keys), yes).await
            }
        })
        .await
    }
}

async fn list(connection: &Connection, path: &Path, limit: u32, reading: Reading) -> Result<(), Failure> {
    let whole = reading.output == OutputFormat::Json;
    let freshness = reading.freshness();
    let first = connection
        .keys(path.clone(), String::new(), limit, whole, freshness)
        .await?;
    let mut rows = first.value.keys;
    let summary = first.value.summary;
    let mut view = first.view;
    while let Some(last) = rows.last()
        && rows.len() < limit as usize
    {
        let left = limit - rows.len() as u32;
        let page = connection
            .keys(path.clone(), last.key.clone(), left, whole, freshness)
            .await?;
        if !page.view.confirmed {
            view = page.view;
        }
        if page.value.keys.is_empty() {
            break;
        }
        rows.extend(page.value.keys);
    }
    match reading.output {
        OutputFormat::Table if rows.is_empty() => output::emit(&format!("no key of {path} has state or messages\n"))?,
        OutputFormat::Table => {
            table(&rows).emit()?;
            output::emit(&format!("\n{}\n", describe(summary)))?;
        }
        OutputFormat::Json => output::emit_json(&rows)?,
    }
    reading.judge(&view)
}

fn table(rows: &[KeyRow]) -> Table {
    let mut table = Table::new(["KEY", "MESSAGES", "BLOCKED BY", "BYTES", "STATE"]);
    for row in rows {
        table.row([
            row.key.as_str().into(),
            row.messages.to_string().into(),
            Cell::styled(row.held_by.clone().unwrap_or_default(), Style::Red),
            row.bytes.map(|bytes| bytes.to_string()).unwrap_or_default().into(),
            preview(&row.state).into(),
        ]);
    }
    table
}

fn describe(summary: KeySummary) -> String {
    let size = mailbox::rows::bytes(summary.state_bytes);
    let mut text = format!(
        "{} with state, using {size} of the mailbox",
        human::count(summary.states, "key")
    );
    if summary.behind > 0 {
        text += &format!(
            "; {} behind another of the same key",
            human::count(summary.behind, "message")
        );
    }
    if summary.held > 0 {
        text += &format!("; dead letters block {}", human::count(summary.held, "key"));
    }
    text
}

async fn show(connection: &Connection, path: &Path, key: &str, reading: Reading) -> Result<(), Failure> {
    let read = connection.key(path.clone(), key.into(), reading.freshness()).await?;
    let Some(row) = read.value.filter(|row| row.bytes.is_some()) else {
        reading.judge(&read.view)?;
        return Err(Failure::refused(anyhow!(
            "the key {key:?} of {path} has no state: `pando state ls {path}` lists the keys"
        )));
    };
    match (reading.output, &row.state_base64) {
        (OutputFormat::Json, _) => output::emit_json(&row)?,
        (OutputFormat::Table, None) => ask::print(&row.state.as_str().into())?,
        (OutputFormat::Table, Some(encoded)) => {
            ask::print(&Payload::from_base64(encoded).map_err(|why| Failure::failed(anyhow!(why)))?)?;
        }
    }
    reading.judge(&read.view)
}

async fn delete(connection: &Connection, path: &Path, keys: Option<Vec<String>>, is_sure: bool) -> Result<(), Failure> {
    connection.let_reads_wait_for_leader();
    if is_sure {
        let deleted = connection
            .move_messages(Change::DeleteStates {
                from: path.clone(),
                keys,
            })
            .await?;
        return output::emit(&format!(
            "the state of {} of {path} is deleted\n",
            human::count(deleted, "key")
        ));
    }
    let read = connection
        .keys(path.clone(), String::new(), 1, false, Freshness::Linearizable)
        .await?;
    let what = human::count(
        keys.map_or(read.confirmed()?.summary.states, |keys| keys.len() as u64),
        "key",
    );
    Err(Failure::usage(anyhow!(
        "this deletes the state of {what} of {path} for good: confirm with --yes; nothing was changed"
    )))
}

fn key_count(text: &str) -> Result<u32, String> {
    match values::number(text, "how many keys")? {
        0 => Err("expected 1 or more keys".into()),
        count => Ok(count),
    }
}
