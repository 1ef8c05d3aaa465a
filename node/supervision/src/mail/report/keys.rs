//! Provides read-only reports about keys and their state.

use pando_protocol::ids::Path;
use pando_protocol::keyed::{KeyRow, KeySummary};
use pando_protocol::mail::Shown;
use pando_protocol::rejection::Rejection;

use super::{LETTERS_BYTES, LETTERS_SHOWN, PREVIEW_BYTES, ROW_OVERHEAD};
use crate::mail::Mailbox;
use crate::mail::sending::any_mailbox;
use crate::state::cluster::Cluster;

/// A page of the keys that have state or messages, in order.
pub fn keys(
    cluster: &Cluster,
    of: &Path,
    after: &str,
    limit: u32,
    whole: bool,
) -> Result<(Vec<KeyRow>, KeySummary), Rejection> {
    let mailbox = any_mailbox(cluster, of)?;
    let keys = mailbox.keys.after(after).take(LETTERS_SHOWN.min(limit as usize));
    let mut bytes = 0;
    let rows = keys.map(|key| row(mailbox, key, whole)).take_while(|row| {
        let has_room = bytes < LETTERS_BYTES;
        bytes += row.key.len() + row.state.len() + row.state_base64.as_ref().map_or(0, String::len) + ROW_OVERHEAD;
        has_room
    });
    Ok((rows.collect(), mailbox.key_summary()))
}

/// One key with its whole state. The list is empty if the key has neither state nor messages.
pub fn key(cluster: &Cluster, of: &Path, key: &str) -> Result<(Vec<KeyRow>, KeySummary), Rejection> {
    let mailbox = any_mailbox(cluster, of)?;
    let is_known = mailbox.keys.state(key).is_some() || mailbox.keys.line(key).is_some();
    Ok((
        is_known.then(|| row(mailbox, key, true)).into_iter().collect(),
        mailbox.key_summary(),
    ))
}

fn row(mailbox: &Mailbox, key: &str, whole: bool) -> KeyRow {
    let mut row = KeyRow {
        key: key.to_owned(),
        ..KeyRow::default()
    };
    if let Some(state) = mailbox.keys.state(key) {
        row.bytes = Some(state.len() as u64);
        match whole.then(|| state.shown()) {
            Some(Shown::Text(text)) => row.state = text,
            Some(Shown::Base64(text)) => row.state_base64 = Some(text),
            None => row.state = String::from_utf8_lossy(&state.bytes()[..state.len().min(PREVIEW_BYTES)]).into(),
        }
    }
    if let Some(line) = mailbox.keys.line(key) {
        row.held_by = mailbox
            .dead
            .get(&line.first)
            .map(|letter| letter.content.shown_id(line.first));
        row.messages = line.count_behind() as u64 + u64::from(row.held_by.is_none());
    }
    row
}
