//! Starts a cluster with a mailbox, and generates the load on it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use pando_client::Client;
use pando_protocol::mail::{MailboxRow, NewMessage};
use pando_protocol::message::{Change, Found, Query};

use pando_tests::cluster::{Cluster, path};

use crate::measured::Measured;
use crate::producer::{Pending, Producer};

/// Messages that a worker holds at once.
pub const PREFETCH: u32 = 100;
/// Messages that were submitted and are not durable yet.
const IN_FLIGHT: usize = 1_000;
/// Bytes of a payload.
const PAYLOAD: usize = 100;
/// The mailbox.
pub const MAILBOX: &str = "/bench/work";
/// Nothing that is measured takes longer.
pub const LIMIT: Duration = Duration::from_secs(300);
/// What is waited for is looked at this often: it is asked over the network, and takes CPU time of what is measured.
pub const LOOK_EVERY: Duration = Duration::from_millis(4);
/// `f_type` of a file system in memory.
const TMPFS: u64 = 0x0102_1994;

/// A cluster of three voters with a mailbox, and workers that are ready.
#[derive(Debug)]
pub struct Load {
    /// The nodes.
    pub cluster: Cluster,
    /// Whoever sends.
    pub client: Arc<Client>,
    /// Who led when all were ready.
    pub leader: String,
}

impl Load {
    /// Starts it. `worker`: what stands in the spec of the worker beside its id and mailbox.
    pub async fn start(worker: &str, words: &[&str]) -> Self {
        Self::on(super::cluster().await, worker, words).await
    }

    /// Like [`Self::start`], on a cluster that is running.
    pub async fn on(cluster: Cluster, worker: &str, words: &[&str]) -> Self {
        let own = std::env::current_exe().expect("the path of this program");
        let own = own.to_str().expect("a path that is text");
        let command: Vec<&str> = [own].into_iter().chain(words.iter().copied()).collect();
        let spec = format!(
            "name = \"bench\"\n[[children]]\nid = \"work\"\ncommand = {command:?}\n{worker}\n\
             backoff = {{ base = \"10ms\", cap = \"10ms\" }}\n\
             mailbox.max_attempts = 3\nmailbox.prefetch = {PREFETCH}\n\
             mailbox.max_messages = 2000000\nmailbox.max_bytes = \"512MiB\"\n"
        );
        Self::of_spec(cluster, &spec).await
    }

    /// Applies a spec that has the mailbox, and waits for its workers.
    pub async fn of_spec(cluster: Cluster, spec: &str) -> Self {
        cluster.apply(spec).await;
        cluster.whole("/bench").await;
        let (client, leader) = (Arc::new(cluster.client_of_all()), cluster.leader().await);
        Self {
            cluster,
            client,
            leader,
        }
    }

    /// A producer for the mailbox.
    pub fn producer(&self) -> Producer {
        Producer::new(self.client.clone(), path(MAILBOX), LIMIT)
    }

    /// The mailbox.
    pub async fn row(&self) -> MailboxRow {
        self.row_of(MAILBOX).await
    }

    /// Any mailbox of the cluster.
    pub async fn row_of(&self, mailbox: &str) -> MailboxRow {
        match self.cluster.ask(Query::Mailboxes(Some(path(mailbox)))).await {
            Found::Mailboxes(rows) => rows.into_iter().next().expect("the mailbox"),
            other => panic!("{other:?}"),
        }
    }

    /// A result without numbers. It has a fault unless every message is done, and none was delivered twice.
    pub async fn checked(&self) -> Measured {
        let row = self.row().await;
        if row.done == row.enqueued && row.redelivered == 0 {
            return Measured::default();
        }
        Measured::fault(format!(
            "{} accepted, {} done, {} redelivered",
            row.enqueued, row.done, row.redelivered
        ))
    }

    /// Nothing is handed out until [`Self::resume`].
    pub async fn pause(&self) {
        self.change(Change::Pause(path(MAILBOX))).await;
    }

    /// Goes on.
    pub async fn resume(&self) {
        self.change(Change::Resume(path(MAILBOX))).await;
    }

    async fn change(&self, change: Change) {
        self.cluster
            .change(change)
            .await
            .unwrap_or_else(|error| panic!("{error}"));
    }

    /// Waits until so many are done or dead and no others are left.
    ///
    /// # Panics
    /// After [`LIMIT`].
    pub async fn settled(&self, messages: u64) -> MailboxRow {
        let end = Instant::now() + LIMIT;
        let mut first = None;
        loop {
            let row = self.row().await;
            let ended = row.done + row.dead;
            if ended >= messages && row.waiting == 0 && row.in_flight == 0 {
                return row;
            }
            assert!(Instant::now() < end, "{messages} messages are not settled: {row:#?}");
            // Each look costs the nodes about as much as a commit. So this waits for a part of the probable rest.
            let (began, ended_then) = *first.get_or_insert((Instant::now(), ended));
            let ratio = messages.saturating_sub(ended) as f64 / (ended.saturating_sub(ended_then) as f64).max(1.0);
            let pause = began.elapsed().mul_f64((ratio / 4.0).min(0.25));
            tokio::time::sleep(pause.clamp(LOOK_EVERY, 25 * LOOK_EVERY)).await;
        }
    }
}

/// A message of the usual size without an id of its own, whose first word the worker goes by.
pub fn message(word: &str, number: u32) -> NewMessage {
    let mut payload = format!("{word} {number} ").into_bytes();
    payload.resize(PAYLOAD, b'x');
    NewMessage::of(payload)
}

/// Sends them in order, so many in flight as a row says, and waits until the last is durable.
///
/// # Panics
/// One was refused.
pub async fn publish(producer: &Producer, messages: impl Iterator<Item = NewMessage>) {
    let mut in_flight: VecDeque<Pending> = VecDeque::with_capacity(IN_FLIGHT);
    for message in messages {
        if in_flight.len() >= IN_FLIGHT
            && let Some(oldest) = in_flight.pop_front()
        {
            durable(oldest).await;
        }
        in_flight.push_back(producer.submit(message).await);
    }
    for pending in in_flight {
        durable(pending).await;
    }
}

/// Waits until it is durable.
///
/// # Panics
/// It was refused.
pub async fn durable(pending: Pending) {
    let receipt = pending.outcome().await;
    assert!(receipt.is_ok(), "a message was not taken in: {receipt:?}");
}

/// Says no where the folders of nodes would lie in memory: what is measured is durable.
pub fn check_disk() -> anyhow::Result<()> {
    let folder = std::env::temp_dir();
    let disk = rustix::fs::statfs(&folder).with_context(|| format!("cannot look at {}", folder.display()))?;
    if u64::try_from(disk.f_type) == Ok(TMPFS) {
        bail!(
            "{} lies in memory, and nothing there is durable: set TMPDIR to a folder on a disk",
            folder.display()
        );
    }
    Ok(())
}
