//! Takes the samples for the plots of the dashboard. They stay out of the log.
//!
//! ```text
//!   each node: its machine, children and services ──► every voter ◄── its own state: mailboxes, restarts, events
//!   a voter that has just started ◄── the last hour ── another voter
//! ```

mod machine;
mod state;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use pando_node_host::peer::{PeerAnswer, PeerCall};
use pando_node_host::threads::Pool;
use pando_node_telemetry::trends::{Metric, NodeSample, SLOT_MS, TrendRecord};
use pando_protocol::human;
use pando_protocol::ids::{Incarnation, NodeName, Path};
use tokio::time::{Instant, sleep};

use self::machine::MachineMeter;
use self::state::StateSampler;
use crate::Api;
use crate::handlers::read::as_of_now;

/// A node reports only this many of its children, because the sample shares a connection with its session.
const MOST_CHILDREN: usize = 200;
/// Each node measures at its own time in this part of a slot, so that a thousand samples do not arrive at once. Voters
/// complete the slot at [`STATE_AT`]. A sample thus lands in its slot even if the clocks differ by a few seconds.
const NODES_AT: Range<u64> = 3_000..7_000;
const STATE_AT: u64 = 10_000;
const SEND_LIMIT: Duration = Duration::from_secs(4);
const COPY_LIMIT: Duration = Duration::from_secs(30);

/// The record of a voter. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Trends(Arc<Mutex<TrendRecord>>);

impl Trends {
    /// The record. Others wait while the guard is held.
    pub fn read(&self) -> MutexGuard<'_, TrendRecord> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn take(&self, node: &NodeName, sample: NodeSample) {
        let mut record = self.read();
        let slot = human::now() / SLOT_MS;
        for (metric, path, value) in sample.0 {
            record.set(slot, metric, (path, Some(node.clone())), value);
        }
    }
}

/// Returns the open connections of each service on this node.
type CountConnections = Box<dyn Fn() -> Vec<(Path, u64)> + Send>;

impl Api {
    /// Takes samples for ever. `connections` counts the open connections of each service on this node.
    pub fn keep_trends(self: Arc<Self>, connections: CountConnections) -> BoxFuture<'static, ()> {
        Box::pin(self.take_samples(connections))
    }

    async fn take_samples(self: Arc<Self>, connections: CountConnections) {
        tokio::join!(self.sample_node(connections), self.sample_state(), self.copy_trends());
    }

    async fn sample_node(&self, connections: impl Fn() -> Vec<(Path, u64)>) {
        let mut machine = MachineMeter::default();
        let mut measured = Instant::now();
        let mut cpu_before = BTreeMap::<Incarnation, u64>::new();
        let mut values = Vec::new();
        let timer = SampleTimer::at_random();
        (_, machine) = Pool::Read.blocking(move || (machine.read(), machine)).await;
        loop {
            timer.next().await;
            let of_machine;
            (of_machine, machine) = Pool::Read.blocking(move || (machine.read(), machine)).await;
            values.extend(of_machine.into_iter().map(|(metric, value)| (metric, None, value)));
            let runs = self.children.board().read(None, true).await;
            let passed = std::mem::replace(&mut measured, Instant::now())
                .elapsed()
                .as_millis()
                .max(1) as u64;
            let mut runs: Vec<_> = runs
                .into_iter()
                .filter_map(|(path, run, live)| Some((path, run, live.usage?)))
                .collect();
            runs.sort_by_key(|(_, _, usage)| std::cmp::Reverse(usage.memory_bytes));
            for (path, run, usage) in runs.iter().take(MOST_CHILDREN) {
                let cpu = usage.cpu_ms.saturating_sub(cpu_before.get(run).copied().unwrap_or(0)) * 1000 / passed;
                values.push((Metric::Memory, Some(path.clone()), usage.memory_bytes >> 10));
                values.push((Metric::Cpu, Some(path.clone()), cpu));
            }
            cpu_before = runs.iter().map(|(_, run, usage)| (*run, usage.cpu_ms)).collect();
            values.extend(
                connections()
                    .into_iter()
                    .map(|(path, open)| (Metric::Connections, Some(path), open)),
            );
            let values = values.drain(..).filter(|(_, _, value)| *value > 0);
            self.send_sample(NodeSample(
                values
                    .map(|(metric, path, value)| (metric, path, narrow(value)))
                    .collect(),
            ))
            .await;
        }
    }

    async fn send_sample(&self, sample: NodeSample) {
        let mut voters = self.directory.voters();
        if voters.remove(&self.own).is_some() {
            self.trends.take(&self.own, sample.clone());
        }
        // Voters refuse the calls of a node that has not joined. A sample that is lost leaves a gap, and nothing else.
        if self.directory.knows(&self.own) || self.children.presence().session.is_some() {
            let call = PeerCall::Sample(sample);
            join_all(
                voters
                    .iter()
                    .map(|(voter, address)| self.peers.ask(voter, address, &call, SEND_LIMIT)),
            )
            .await;
        }
    }

    async fn sample_state(&self) {
        let Some(control) = &self.control else { return };
        let mut sampler = StateSampler::default();
        loop {
            until_next(STATE_AT).await;
            let trends = self.trends.clone();
            let troubles = self.troubles.all();
            // Without a leader the state may be old, and a gap is more honest than a flat line.
            let cluster = (self.is_current() == Ok(true)).then(|| as_of_now(control));
            let sample = move || {
                let now = human::now();
                trends
                    .read()
                    .note_troubles(troubles.into_iter().map(|trouble| (trouble.kind, trouble.node)), now);
                cluster.iter().for_each(|cluster| sampler.sample(cluster, now, &trends));
                sampler
            };
            sampler = Pool::Read.blocking(sample).await;
        }
    }

    /// Gets the samples from before this voter started.
    async fn copy_trends(&self) {
        while self.control.is_some() && self.is_current() != Ok(true) {
            sleep(Duration::from_secs(1)).await;
        }
        for (voter, address) in self.directory.voters() {
            if self.control.is_some()
                && voter != self.own
                && let Ok(PeerAnswer::Trends(record)) =
                    self.peers.ask(&voter, &address, &PeerCall::Trends, COPY_LIMIT).await
            {
                let trends = self.trends.clone();
                Pool::Read.blocking(move || trends.read().fill_from(record)).await;
            }
        }
    }
}

/// The times at which one node takes its samples.
#[derive(Debug)]
pub struct SampleTimer(u64);

impl SampleTimer {
    /// Chooses the times.
    pub fn at_random() -> Self {
        Self(rand::random_range(NODES_AT))
    }

    /// Sleeps until the next of them.
    pub async fn next(&self) {
        until_next(self.0).await;
    }
}

/// Sleeps until the wall clock is `offset` milliseconds into a slot.
async fn until_next(offset: u64) {
    // The pause lets the clock pass the last moment, so that no slot gets two samples.
    sleep(Duration::from_secs(1)).await;
    sleep(Duration::from_millis(
        SLOT_MS - (human::now() + SLOT_MS - offset) % SLOT_MS,
    ))
    .await;
}

fn narrow(value: u64) -> u32 {
    u32::try_from(value).unwrap_or(u32::MAX)
}
