//! Gives each change a client id and a sequence number, so that a retry applies once.
//!
//! The cluster registers a client when its change number 1 arrives. It refuses a higher number from an unknown client,
//! because it may have applied that change and then forgotten the client. A client therefore sends no other change
//! until its first one is answered. If the first change fails, if the client was idle for long, or if the cluster has
//! forgotten it, the client starts again with a new id.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::ClientError;
use pando_protocol::ids::ClientId;
use pando_protocol::message::{Change, Write};

/// A client that was idle for this long takes a new id. The cluster forgets a client after ten minutes of cluster time.
const MAX_IDLE: Duration = Duration::from_secs(300);

/// Assigns sequence numbers to the changes of a client.
#[derive(Debug)]
pub(super) struct Numbering(Mutex<Numbers>);

#[derive(Debug)]
struct Numbers {
    id: ClientId,
    status: IdStatus,
    last: u64,
    unanswered: BTreeSet<u64>,
    used: Instant,
}

/// Whether the cluster knows the client id.
#[derive(Debug)]
enum IdStatus {
    /// The cluster has not confirmed any change with this id.
    New,
    /// The client's first change, which registers its id, is in progress. The channel closes when that change ends.
    Registering(watch::Receiver<()>),
    /// The cluster knows the id.
    Known,
}

/// The sequence number of one change. The change counts as unanswered until this is dropped.
#[derive(Debug)]
pub(super) struct Numbered<'n> {
    numbering: &'n Numbering,
    client: ClientId,
    sequence: u64,
    lowest_unanswered: u64,
    /// Only the client's first change holds this sender. Later changes wait until it is dropped, so that they cannot
    /// reach the cluster before the client is registered.
    first: Option<watch::Sender<()>>,
    is_known: bool,
}

impl Numbering {
    /// Begins with this id.
    pub(super) fn new(id: ClientId) -> Self {
        let status = IdStatus::New;
        let unanswered = BTreeSet::new();
        Self(Mutex::new(Numbers {
            id,
            status,
            last: 0,
            unanswered,
            used: Instant::now(),
        }))
    }

    /// Assigns the next sequence number. This waits while the client's first change, which registers its id, is in
    /// progress. `draw` generates a new client id if one is needed.
    pub(super) async fn next(&self, draw: impl Fn() -> Result<u128, ClientError>) -> Numbered<'_> {
        loop {
            let mut first = match self.begin(&draw) {
                Ok(numbered) => return numbered,
                Err(first) => first,
            };
            // Wait until the client's first change has ended. Nothing is ever sent on this channel, so the loop ends
            // when that change drops the sender.
            while first.changed().await.is_ok() {}
        }
    }

    /// The next sequence number, or the channel to wait on while the first change is in progress.
    fn begin(&self, draw: impl Fn() -> Result<u128, ClientError>) -> Result<Numbered<'_>, watch::Receiver<()>> {
        let mut numbers = self.lock();
        if let IdStatus::Registering(first) = &numbers.status {
            return Err(first.clone());
        }
        let is_idle = numbers.unanswered.is_empty() && numbers.used.elapsed() >= MAX_IDLE;
        if (is_idle || matches!(numbers.status, IdStatus::New))
            && numbers.last > 0
            && let Ok(id) = draw()
        {
            numbers.id = ClientId(id);
            numbers.status = IdStatus::New;
            numbers.last = 0;
            numbers.unanswered.clear();
        }
        let first = matches!(numbers.status, IdStatus::New).then(|| {
            let (first, waiting) = watch::channel(());
            numbers.status = IdStatus::Registering(waiting);
            first
        });
        numbers.last += 1;
        numbers.used = Instant::now();
        let client = numbers.id;
        let sequence = numbers.last;
        numbers.unanswered.insert(sequence);
        let lowest_unanswered = numbers.unanswered.first().copied().unwrap_or(sequence);
        Ok(Numbered {
            numbering: self,
            client,
            sequence,
            lowest_unanswered,
            first,
            is_known: false,
        })
    }

    fn lock(&self) -> MutexGuard<'_, Numbers> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Numbered<'_> {
    /// The change with its number.
    pub(super) fn write(&self, change: Change) -> Write {
        let Self {
            client,
            sequence,
            lowest_unanswered,
            ..
        } = self;
        Write {
            client: *client,
            sequence: *sequence,
            lowest_unanswered: *lowest_unanswered,
            change,
            by: None,
        }
    }

    /// Records that the change was applied, so the cluster knows the client.
    pub(super) fn mark_known(&mut self) {
        self.is_known = true;
    }

    /// Records that the cluster does not know the client, for example after a restore. The next change takes a new id.
    pub(super) fn mark_forgotten(&self) {
        let mut numbers = self.numbering.lock();
        if numbers.id == self.client {
            numbers.status = IdStatus::New;
        }
    }
}

impl Drop for Numbered<'_> {
    fn drop(&mut self) {
        let mut numbers = self.numbering.lock();
        if numbers.id == self.client {
            numbers.unanswered.remove(&self.sequence);
            numbers.used = Instant::now();
            if self.first.is_some() {
                numbers.status = if self.is_known { IdStatus::Known } else { IdStatus::New };
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    fn numbers(numbered: &Numbered<'_>) -> (u128, u64, u64) {
        let Write {
            client,
            sequence,
            lowest_unanswered,
            ..
        } = numbered.write(Change::Delete("t".parse().unwrap()));
        (client.0, sequence, lowest_unanswered)
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_waits_for_the_answer_to_its_first_change_before_it_sends_changes_concurrently() {
        let numbering = Numbering::new(ClientId(7));
        let none = || Err(ClientError::Unusable("no other id is needed".into()));
        let mut first = numbering.next(none).await;
        assert_eq!(numbers(&first), (7, 1, 1));
        let second = tokio::time::timeout(Duration::from_secs(60), numbering.next(none)).await;
        assert!(second.is_err(), "it would overtake the first");
        first.mark_known();
        let (second, ()) = tokio::join!(numbering.next(none), async { drop(first) });
        let third = numbering.next(none).await;
        assert_eq!((numbers(&second), numbers(&third)), ((7, 2, 2), (7, 3, 2)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_takes_a_new_id_if_the_cluster_never_knew_it_or_it_was_idle_for_long() {
        let numbering = Numbering::new(ClientId(7));
        let drawn = AtomicU64::new(10);
        let draw = || Ok(u128::from(drawn.fetch_add(1, Ordering::SeqCst)));
        drop(numbering.next(draw).await);
        let mut again = numbering.next(draw).await;
        assert_eq!(numbers(&again), (10, 1, 1), "the first one found no leader");
        again.mark_known();
        drop(again);
        let slow = numbering.next(draw).await;
        tokio::time::advance(MAX_IDLE).await;
        assert_eq!(numbers(&numbering.next(draw).await), (10, 3, 2), "one is under way");
        drop(slow);
        tokio::time::advance(MAX_IDLE).await;
        assert_eq!(numbers(&numbering.next(draw).await), (11, 1, 1));
    }
}
