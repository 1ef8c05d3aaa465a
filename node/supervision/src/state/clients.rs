//! The replies that clients got, so that a retry gets the same reply and changes nothing.

use std::sync::Arc;
use std::time::Duration;

use imbl::ordmap::Entry;
use pando_protocol::codec;
use pando_protocol::codec::SECTION_LIMIT;
use pando_protocol::ids::ClientId;
use pando_protocol::rejection::Rejection;

use crate::command::Outcome;
use crate::state::cluster::{ClientRecord, Cluster};

/// Replies kept of one client.
pub const REPLIES_KEPT: usize = 1_024;

/// Bytes of replies kept of one client, beside the newest: enough for seven requests whose every message was known.
pub const REPLY_BYTES_KEPT: u64 = 1 << 20;

/// Bytes of replies kept of all clients together. Beyond it all replies to those that were heard of longest ago are forgotten.
pub const ALL_REPLY_BYTES_KEPT: u64 = 64 << 20;

/// What a reply takes in memory beyond its own bytes.
const REPLY_OVERHEAD: u64 = 128;

/// Clients whose replies are kept.
pub const CLIENTS_KEPT: usize = 10_000;

/// Cluster time after which a client that is not heard is forgotten.
pub const CLIENT_FORGOTTEN_AFTER: Duration = Duration::from_secs(600);

/// The reply to a request that was applied before; `None` if the request is new.
pub fn earlier_reply(cluster: &Cluster, client: ClientId, sequence: u64) -> Option<Outcome> {
    let too_late = Err(Rejection::TooLateToTell);
    // A client begins at 1, so an unknown client with a higher number has been forgotten.
    let Some(record) = cluster.clients.get(&client) else { return (sequence > 1).then_some(too_late) };
    let reply = record.replies.get(sequence).map(|reply| reply.as_ref().clone());
    reply.or((sequence < record.forgotten_below).then_some(too_late))
}

/// Keeps a reply, and forgets those below the sequence `lowest` and those beyond the limits.
pub fn remember(cluster: &mut Cluster, client: ClientId, sequence: u64, lowest: u64, outcome: &Outcome) {
    // To the second: a client that makes thousands of changes moves once in the sets that go by this.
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
        // A client never waits for a sequence above its newest one, whatever it claims.
        record.forgotten_below = record.forgotten_below.max(lowest.min(sequence));
        while record.replies.first().is_some_and(|oldest| oldest < record.forgotten_below) {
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

/// Those of the clients that were heard of longest ago. The clients stay known: whoever asks again is told that it is too late,
/// where a change would be made twice otherwise.
fn forget_replies_beyond(cluster: &mut Cluster, bytes: u64) {
    while cluster.head.reply_bytes > bytes {
        let Some((_, client)) = cluster.answered.get_min().copied() else { return };
        change_client(cluster, client, |record| {
            let newest = record.replies.last().unwrap_or(0);
            let forgotten_below = record.forgotten_below.max(newest + 1);
            *record = ClientRecord { last_seen: record.last_seen, forgotten_below, ..ClientRecord::default() };
        });
    }
}

/// Changes what is known of a client, which may be nothing yet. The sorted sets follow only where it moves in them: a client that
/// was heard in this second already stays where it is.
fn change_client(cluster: &mut Cluster, client: ClientId, change: impl FnOnce(&mut ClientRecord)) {
    let Cluster { head, clients, client_ages, answered, .. } = &mut *cluster;
    let entry = clients.entry(client);
    let is_new = matches!(entry, Entry::Vacant(_));
    let record = Arc::make_mut(entry.or_default());
    let before = (record.last_seen, !record.replies.is_empty());
    let weight = record.weight();
    change(record);
    let after = (record.last_seen, !record.replies.is_empty());
    head.reply_bytes = head.reply_bytes + record.weight() - weight;
    // One that is new has no replies before, and one after.
    if before != after {
        // Usually every client has replies. Both sets are then equal, and one change serves both.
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

/// A client that has been silent for so long that it is to be forgotten.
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
        // Most clients have one, which needs not be weighed again.
        self.bytes = if self.replies.is_empty() { 0 } else { self.bytes - forgotten.map_or(0, |reply| weight(&reply)) };
    }

    /// What its replies take of [`ALL_REPLY_BYTES_KEPT`].
    pub fn weight(&self) -> u64 {
        self.bytes + self.replies.len() as u64 * REPLY_OVERHEAD
    }
}

/// What a reply takes in a snapshot, where all that one client was answered stands in one part.
pub fn weight(outcome: &Outcome) -> u64 {
    codec::encoded_length(outcome).map_or(SECTION_LIMIT, |bytes| bytes.min(SECTION_LIMIT)) as u64
}
