//! `pando send`: puts messages into a mailbox.
//!
//! ```text
//!   TEXT, --file   what ──► one request
//!   --lines        lines ──► bulk: batches, several under way ──► taken: what to say of it
//! ```

mod bulk;
mod lines;
mod taken;
pub mod what;

use std::path::PathBuf;

use clap::Args;
use pando_protocol::ids::Path;
use pando_protocol::json::SentJson;
use pando_protocol::mail::{Duplicates, NewMessage, Sent};

use self::lines::LineReader;
use self::what::Labels;
use crate::connection::{CALL_LIMIT, with};
use crate::context::Target;
use crate::exit::Failure;
use crate::output::{self, Format};
use crate::{human, values};

/// Sends messages to a worker or pool, and returns once a majority of the voters has them on disk
///
/// A full mailbox refuses new messages; it never drops any. A message with --id is accepted only once, however often it
/// is sent. The mailbox remembers the id while it has the message, and for ten minutes after the message is done. The
/// id of a purged message is free again at once.
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("what").required(true))]
#[command(override_usage = "pando send [OPTIONS] <PATH> <TEXT|--file <FILE>|--lines <FILE>>")]
pub struct SendCommand {
    /// The worker or pool that has the mailbox
    #[arg(value_parser = values::path)]
    path: Path,
    /// The message
    #[arg(group = "what")]
    text: Option<String>,
    /// Send the contents of this file as one message; `-` is standard input
    #[arg(long, group = "what")]
    file: Option<PathBuf>,
    /// Send each line of this file as a message, without its line end or a byte order mark; `-` is standard input
    #[arg(long, group = "what", value_name = "FILE")]
    lines: Option<PathBuf>,
    /// With --lines: leave out the first N lines, which were sent before
    #[arg(long, value_name = "N", default_value_t = 0, conflicts_with_all = ["text", "file"], value_parser = line_count)]
    skip: u64,
    /// With --lines: send one batch at a time, so that the lines reach the mailbox in order
    #[arg(long, conflicts_with_all = ["text", "file"])]
    in_order: bool,
    #[command(flatten)]
    labels: Labels,
    /// How the outcome is shown
    #[arg(long, value_enum, default_value_t)]
    output: Format,
}

impl SendCommand {
    /// Sends.
    ///
    /// # Errors
    /// The input cannot be read, the cluster refuses it or cannot be reached.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        let Self { path, text, file, lines, skip, in_order, labels, output } = self;
        let Some(file_of_lines) = lines else {
            return send_one(target, &path, labels.message(what::payload(text, file.as_deref())?)?, output).await;
        };
        let lines = LineReader::open(&file_of_lines, skip, labels)?;
        let taken = with(target, async |connection| bulk::send(connection, &path, lines, in_order).await).await?;
        let (accepted, known) = (taken.accepted, taken.known);
        match output {
            Format::Table => output::emit(&taken.describe(&path)),
            Format::Json => {
                output::emit_json(&SentJson { path, id: None, accepted, known, known_as: taken.duplicates })
            }
        }
    }
}

async fn send_one(target: &Target, path: &Path, message: NewMessage, format: Format) -> Result<(), Failure> {
    let given = message.id.clone();
    let sent = with(target, async |connection| connection.send_one(path, message, false, CALL_LIMIT).await).await?;
    let Sent { first, accepted, duplicates, .. } = sent;
    let id = given.map_or_else(|| format!("#{first}"), |id| id.to_string());
    match format {
        Format::Table if accepted == 0 => output::emit(&format!(
            "message {id} of {path} is known already: nothing was sent{}\n",
            state_of(duplicates)
        )),
        Format::Table => output::emit(&format!("message {id} is in the mailbox of {path}\n")),
        Format::Json => output::emit_json(&SentJson::new(path.clone(), Some(id), &sent)),
    }
}

/// What has become of the one earlier message with the same id. An older cluster does not say.
fn state_of(duplicates: Duplicates) -> &'static str {
    match duplicates {
        Duplicates { dead: 1.., .. } => "; it is a dead letter: redrive it, or purge it and send again",
        Duplicates { done: 1.., .. } => "; it is done",
        Duplicates { in_flight: 1.., .. } => "; a worker holds it",
        Duplicates { waiting: 1.., .. } => "; it waits for a worker",
        Duplicates { .. } => "",
    }
}

fn line_count(text: &str) -> Result<u64, String> {
    values::number(text, "how many lines")
}

/// `count` messages.
fn messages(count: u64) -> String {
    human::count(count, "message")
}
