//! Measures the durations of a voter's own work for `/metrics`. The replicated state does not record durations.
//!
//! All types here are handles, so clones share their measurements.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

/// The upper bound of the first bucket of each histogram, in seconds. The bounds double from 50 µs to 1.6 s, which
/// covers an fsync of 0.1 to 20 ms.
const FIRST_BUCKET: f64 = 0.000_05;
const BUCKETS: u16 = 16;

/// The measurements of a voter.
#[derive(Debug, Clone)]
pub struct Instruments {
    /// The time from proposing an entry on this node until it is committed and applied here.
    pub commit: Durations,
    /// The time from queueing an append for the storage thread until the end of its fsync.
    pub sync: Durations,
    /// The time for applying all commands of one entry to the state.
    pub apply: Durations,
    /// The time for writing and verifying a snapshot, which happens in the background.
    pub snapshot: Durations,
    /// A counter that rises while a slow transfer of log entries from this leader to a follower still moves data.
    pub replication: Progress,
}

impl Default for Instruments {
    fn default() -> Self {
        let durations = || Durations(Histogram::new(exponential_buckets(FIRST_BUCKET, 2.0, BUCKETS)));
        Self {
            commit: durations(),
            sync: durations(),
            apply: durations(),
            snapshot: durations(),
            replication: Progress::default(),
        }
    }
}

/// A counter that shows whether slow work still makes progress.
#[derive(Debug, Clone, Default)]
pub struct Progress(Arc<AtomicU64>);

impl Progress {
    /// Records that the work has made progress.
    pub fn note(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    /// The number of times that progress was recorded.
    pub fn count(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A histogram of the durations of one kind of work.
#[derive(Debug, Clone)]
pub struct Durations(Histogram);

impl Durations {
    /// Records one duration.
    pub fn note(&self, took: Duration) {
        self.0.observe(took.as_secs_f64());
    }

    /// The histogram, for registering it as a metric.
    pub fn histogram(&self) -> Histogram {
        self.0.clone()
    }
}
