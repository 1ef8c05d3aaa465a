//! Measures the starts and the load that a child which always fails causes in its first three seconds.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use pando_protocol::message::Change;

use super::cost::Scheduled;
use super::measured::{Measured, median};
use super::rows::Row;
use pando_tests::cluster::{Cluster, path, sleepers};
use pando_tests::programs;

const WATCHED: Duration = Duration::from_secs(3);
/// Reapers are looked at so often: they live as long as their child.
const LOOK_EVERY: Duration = Duration::from_millis(10);
/// How long the child lives before it fails, in milliseconds: long enough that its reaper is looked at.
const LIVES: &str = "20";
/// After a child was stopped.
const SETTLES: Duration = Duration::from_millis(500);

/// What an idle cluster takes varies by nearly as much as the child costs: one look at each would tell little.
const ROUNDS: usize = 10;

/// Watches the idle cluster, and then as long with the child, again and again.
pub async fn run() -> Measured {
    let mut cluster = super::cluster().await;
    cluster.bring_up(&sleepers("name = \"idle\"", &["a"])).await;
    let mut measured = Measured::default();
    let mut idle = Vec::new();
    for round in 0..ROUNDS {
        let before = watch(&mut cluster).await.as_secs_f64() * 1e3;
        let file = cluster.folder().join(format!("starts{round}"));
        cluster.apply(&always_fails(round, &file)).await;
        let failing = watch(&mut cluster).await.as_secs_f64() * 1e3;
        measured.put(Row::FailingRestarts, restarts(&file));
        measured.put(Row::FailingCpu, failing - before);
        idle.push(before);
        let stop = Change::Stop(path(&format!("/t{round}")));
        cluster
            .change(stop)
            .await
            .unwrap_or_else(|error| panic!("stop: {error}"));
        tokio::time::sleep(SETTLES).await;
    }
    measured
        .notes
        .push(format!("idle {:.0} ms in as long", median(&idle).unwrap_or_default()));
    measured
}

fn always_fails(round: usize, file: &Path) -> String {
    let stamp = programs::helper("stamp").display().to_string();
    format!(
        "name = \"t{round}\"\n[[children]]\nid = \"always\"\ncommand = [{stamp:?}, {:?}, \"{LIVES}\"]\n\
         backoff = {{ base = \"50ms\", cap = \"1s\" }}\nintensity = \"unlimited\"\n",
        file.display().to_string()
    )
}

/// The CPU time that Pando takes in three seconds.
async fn watch(cluster: &mut Cluster) -> Duration {
    let (mut scheduled, end) = (Scheduled::default(), Instant::now() + WATCHED);
    while Instant::now() < end {
        scheduled.look(cluster);
        tokio::time::sleep(LOOK_EVERY).await;
    }
    scheduled.look(cluster);
    scheduled.taken()
}

/// Starts after the first one, within three seconds of it.
fn restarts(file: &Path) -> f64 {
    let stamps = super::restart::stamps(&fs::read_to_string(file).unwrap_or_default());
    let starts: Vec<u64> = stamps
        .iter()
        .filter(|stamp| stamp.is_start)
        .map(|stamp| stamp.at)
        .collect();
    let Some(first) = starts.first() else { return 0.0 };
    starts
        .iter()
        .skip(1)
        .filter(|at| *at - first < WATCHED.as_nanos() as u64)
        .count() as f64
}
