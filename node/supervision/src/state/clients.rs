//! Stores the replies to clients, so that a retried request gets the same reply and is not applied twice.

use std::sync::Arc;
use std::time::Duration;

use imbl::ordmap::Entry;
use pando_protocol::codec;
use pando_protocol::codec::SECTION_LIMIT;
use pando_protocol::ids::ClientId;
use pando_protocol::rejection::Rejection;

use crate::command::Outcome;
use crate::state::cluster::{ClientRecord, Cluster};

/// The maximum number of stored replies per client. Beyond it, the oldest reply is dropped.
pub const REPLIES_KEPT: usize = 1_024;

/// The maximum total size of one client's stored replies, although the newest reply is always kept. The reply to a
/// batch of sent messages is largest if it lists every message as a duplicate, and seven such replies fit.
pub const REPLY_BYTES_KEPT: u64 = 1 << 20;

/// The maximum size of the stored replies of all clients. Beyond it, the least recently seen clients lose all replies.
pub const ALL_REPLY_BYTES_KEPT: u64 = 64 << 20;

/// The memory that a stored reply takes in addition to its encoded size.
const REPLY_OVERHEAD: u64 = 128;

/// The maximum number of clients with a record. Beyond it, the least recently seen client is forgotten.
pub const CLIENTS_KEPT: usize = 10_000;

/// A client is forgotten after this much cluster time without a request.
pub const CLIENT_FORGOTTEN_AFTER: Duration = Duration::from_secs(600);

/// The reply to a request that was applied before; `None` if the request is new.
pub fn earlier_reply(cluster: &Cluster, client: ClientId, sequence: u64) -> Option<Outcome> {
    let too_late = Err(Rejection::TooLateToTell);
    // A client numbers its requests from 1. If a client without a record sends a higher number, its record was dropped.
    // The request may then have been applied before, so refuse it.
    let Some(record) = cluster.clients.get(&client) else {
        return (sequence > 1).then_some(too_late);
    };
    let reply = record.replies.get(sequence).map(|reply| reply.as_ref().clone());
    reply.or((sequence < record.forgotten_below).then_some(too_late))
}

/// Stores the reply to a client's request. It drops the client's replies with a sequence number below `lowest`, and
/// then old replies if the limits on their number or size are exceeded.
pub fn remember(cluster: &mut Cluster, client: ClientId, sequence: u64, lowest: u64, outcome: &Outcome) {
    // Round the time of this request down to whole seconds. Clients are kept in sets that are sorted by this time, and
    // a busy client then changes its position there at most once a second.
    let last_seen = Duration::from_secs(cluster.head.now.as_secs());
    let is_full = cluster.clients.len() >= CLIENTS_KEPT;
    if is_full
        && !cluster.clients.contains_key(&client)
        && let Some((_, oldest)) = cluster.client_ages.get_min().copied()
    {
        take_client(cluster, oldest);
    }
    change_client(cluster, client, |record| {
        record.last_seen = last_seen;
        // The client no longer needs the replies below `lowest`, so mark them as forgotten. Never include the reply to
        // this request, because the client still waits for it.
        record.forgotten_below = record.forgotten_below.max(lowest.min(sequence));
        while record
            .replies
            .first()
            .is_some_and(|oldest| oldest < record.forgotten_below)
        {
            record.forget_oldest_reply();
        }
        record.bytes += weight(outcome);
        record.replies.insert(sequence, Arc::new(outcome.clone()));
        while (record.replies.len() > REPLIES_KEPT || record.bytes > REPLY_BYTES_KEPT)
            && record.replies.len() > 1
            && let Some(oldest) = record.replies.first()
        {
            record.forget_oldest_reply();
            record.forgotten_below = record.forgotten_below.max(oldest + 1);
        }
    });
    forget_replies_beyond(cluster, ALL_REPLY_BYTES_KEPT);
}

/// Drops the replies of the least recently seen clients until at most `bytes` are stored. The clients keep their
/// records, so a retry is refused as too late instead of being applied twice.
fn forget_replies_beyond(cluster: &mut Cluster, bytes: u64) {
    while cluster.head.reply_bytes > bytes {
        let Some((_, client)) = cluster.answered.get_min().copied() else {
            return;
        };
        change_client(cluster, client, |record| {
            let newest = record.replies.last().unwrap_or(0);
            let forgotten_below = record.forgotten_below.max(newest + 1);
            *record = ClientRecord {
                last_seen: record.last_seen,
                forgotten_below,
                ..ClientRecord::default()
            };
        });
    }
}

/// Changes the record of a client, and creates it if necessary. It also updates `client_ages` and `answered`, the two
/// sets that order clients by the time of their last request.
fn change_client(cluster: &mut Cluster, client: ClientId, change: impl FnOnce(&mut ClientRecord)) {
    let Cluster {
        head,
        clients,
        client_ages,
        answered,
        ..
    } = &mut *cluster;
    let entry = clients.entry(client);
    let is_new = matches!(entry, Entry::Vacant(_));
    let record = Arc::make_mut(entry.or_default());
    let before = (record.last_seen, !record.replies.is_empty());
    let weight = record.weight();
    change(record);
    let after = (record.last_seen, !record.replies.is_empty());
    head.reply_bytes = head.reply_bytes + record.weight() - weight;
    // Update the two sets that order clients by their last request: `client_ages` has all clients, and `answered` those
    // with stored replies. They change only if this client has a new time, or has got its first or lost its last reply.
    // A new client has always just got its first.
    if before != after {
        // Usually every client has stored replies, so the set of such clients (`answered`) equals the set of all
        // clients (`client_ages`). Then update only `client_ages`, and make `answered` a cheap clone of it.
        let are_equal = after.1 && answered.len() == client_ages.len();
        if are_equal {
            answered.clear();
        }
        if !is_new {
            client_ages.remove(&(before.0, client));
            answered.remove(&(before.0, client));
        }
        client_ages.insert((after.0, client));
        if are_equal {
            answered.clone_from(client_ages);
        } else if after.1 {
            answered.insert((after.0, client));
        }
    }
}

pub(crate) fn forget_silent_clients(cluster: &mut Cluster) {
    while let Some(client) = silent_client(cluster) {
        take_client(cluster, client);
    }
}

/// A client that has sent no request for [`CLIENT_FORGOTTEN_AFTER`].
pub(crate) fn silent_client(cluster: &Cluster) -> Option<ClientId> {
    let (last_seen, client) = cluster.client_ages.get_min()?;
    (cluster.head.now.saturating_sub(*last_seen) >= CLIENT_FORGOTTEN_AFTER).then_some(*client)
}

fn take_client(cluster: &mut Cluster, client: ClientId) -> Option<Arc<ClientRecord>> {
    let record = cluster.clients.remove(&client)?;
    cluster.head.reply_bytes -= record.weight();
    cluster.client_ages.remove(&(record.last_seen, client));
    cluster.answered.remove(&(record.last_seen, client));
    Some(record)
}

impl ClientRecord {
    fn forget_oldest_reply(&mut self) {
        let forgotten = self.replies.remove_first();
        // Subtract the size of the dropped reply. If it was the only one, as is usual, skip measuring it and set 0.
        self.bytes = if self.replies.is_empty() {
            0
        } else {
            self.bytes - forgotten.map_or(0, |reply| weight(&reply))
        };
    }

    /// The bytes that this client's replies count against [`ALL_REPLY_BYTES_KEPT`].
    pub fn weight(&self) -> u64 {
        self.bytes + self.replies.len() as u64 * REPLY_OVERHEAD
    }
}

/// The encoded size of a reply in a snapshot, capped at the largest size of one snapshot record.
pub fn weight(outcome: &Outcome) -> u64 {
    codec::encoded_length(outcome).map_or(SECTION_LIMIT, |bytes| bytes.min(SECTION_LIMIT)) as u64
}
