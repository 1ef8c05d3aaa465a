//! `pando state set`: loads exported states into a mailbox.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path as FilePath, PathBuf};

use anyhow::anyhow;
use clap::Args;
use pando_protocol::ids::Path;
use pando_protocol::keyed::{KeyRow, state_weight};
use pando_protocol::mail::{MESSAGE_OVERHEAD, Payload};
use pando_protocol::message::{Change, Freshness};

use super::export;
use crate::commands::send::content;
use crate::connection::Connection;
use crate::exit::Failure;
use crate::{human, output, values};

/// One change sets at most this many keys, and about this many bytes.
const BATCH_KEYS: usize = 1_000;
const BATCH_BYTES: u64 = 1 << 20;

/// Loads the states that `pando state ls --output json` has exported; other keys stay as they are
///
/// The state of a key is never overwritten while a worker holds one of its messages. Run `pando mailbox pause` before
/// you export a busy mailbox, or this would undo what its workers do meanwhile.
#[derive(Debug, Args)]
pub struct SetStates {
    /// The worker or pool
    #[arg(value_parser = values::path)]
    path: Path,
    /// The export; `-` reads standard input
    file: PathBuf,
    /// Confirm that existing states are overwritten
    #[arg(long)]
    yes: bool,
}

impl SetStates {
    /// Checks the whole file, and then loads it.
    pub async fn run(self, connection: &Connection) -> Result<(), Failure> {
        connection.let_reads_wait_for_leader();
        let path = &self.path;
        // The connection must stay alive while a pipe is slow.
        let file = self.file.clone();
        let states = tokio::task::spawn_blocking(move || read(&file))
            .await
            .map_err(Failure::failed)??;
        let present = present_keys(connection, path, &states).await?;
        let overwritten = present.iter().filter(|row| row.bytes.is_some()).count() as u64;
        if overwritten > 0 && !self.yes {
            let what = human::count(overwritten, "key");
            return Err(Failure::usage(anyhow!(
                "this overwrites the state of {what} of {path} for good: confirm with --yes; nothing was changed"
            )));
        }
        let weight = states.iter().map(|(key, state)| state_weight(key, state)).sum();
        let batches = batches(states);
        if batches.len() > 1 {
            ensure_all_can_be_set(connection, path, &present, weight).await?;
        }
        let mut count = 0;
        for states in batches {
            let first = states.first().map(|(key, _)| key.clone()).unwrap_or_default();
            count += match connection
                .move_messages(Change::SetStates {
                    of: path.clone(),
                    states,
                })
                .await
            {
                Err(failure) if count > 0 => {
                    return Err(failure.context(format!(
                        "only the {count} keys that sort before {first:?} are known to be set"
                    )));
                }
                result => result?,
            };
        }
        output::emit(&format!(
            "the state of {} of {path} is set\n",
            human::count(count, "key")
        ))
    }
}

fn read(file: &FilePath) -> Result<BTreeMap<String, Payload>, Failure> {
    let mut text = Vec::new();
    let read = content::open(file)?
        .read_to_end(&mut text)
        .map_err(|error| error.to_string());
    let states = read.and_then(|_| export::parse(&text));
    states.map_err(|why| Failure::usage(anyhow!("{}: {why}; nothing was changed", content::name(file))))
}

/// Those keys of the file that have state or messages in the mailbox.
async fn present_keys(
    connection: &Connection,
    path: &Path,
    states: &BTreeMap<String, Payload>,
) -> Result<Vec<KeyRow>, Failure> {
    let mut present = Vec::new();
    let mut after = String::new();
    while states.last_key_value().is_some_and(|(last, _)| after < *last) {
        let page = connection
            .keys(path.clone(), after, u32::MAX, false, Freshness::Linearizable)
            .await?;
        let page = page.confirmed()?;
        let Some(last) = page.keys.last() else { break };
        after = last.key.clone();
        present.extend(page.keys.into_iter().filter(|row| states.contains_key(&row.key)));
    }
    Ok(present)
}

/// The cluster checks each batch by itself. This refuses a load that would probably stop halfway.
async fn ensure_all_can_be_set(
    connection: &Connection,
    path: &Path,
    present: &[KeyRow],
    weight: u64,
) -> Result<(), Failure> {
    let mailboxes = connection
        .mailboxes(Some(path.clone()), Freshness::Linearizable)
        .await?
        .confirmed()?;
    let Some(mailbox) = mailboxes.iter().find(|row| row.path == *path) else {
        return Ok(());
    };
    let busy = present.iter().find(|row| row.messages > 0 && row.held_by.is_none());
    if let Some(KeyRow { key, .. }) = busy
        && (!mailbox.paused || mailbox.in_flight > 0)
    {
        return Err(Failure::refused(anyhow!(
            "a message of the key {key:?} may be running: run `pando mailbox pause {path}`, and wait until none is in \
             flight; nothing was changed"
        )));
    }
    let freed: u64 = present
        .iter()
        .filter_map(|row| Some(row.bytes? + row.key.len() as u64 + MESSAGE_OVERHEAD))
        .sum();
    if weight > freed && mailbox.bytes + weight - freed > mailbox.max_bytes {
        let needed = human::bytes(mailbox.bytes + weight - freed);
        let most = human::bytes(mailbox.max_bytes);
        return Err(Failure::refused(anyhow!(
            "{path} would hold {needed}, and max_bytes is {most}: raise it; nothing was changed"
        )));
    }
    Ok(())
}

/// Splits the states into at least one batch.
fn batches(states: BTreeMap<String, Payload>) -> Vec<Vec<(String, Payload)>> {
    let mut batches = Vec::new();
    let mut batch = Vec::new();
    let mut bytes = 0;
    for (key, state) in states {
        if batch.len() == BATCH_KEYS || bytes >= BATCH_BYTES {
            batches.push(std::mem::take(&mut batch));
            bytes = 0;
        }
        bytes += state_weight(&key, &state);
        batch.push((key, state));
    }
    batches.push(batch);
    batches
}
