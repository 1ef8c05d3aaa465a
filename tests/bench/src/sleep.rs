//! Measures workers that sleep, and a mailbox with a rate.

use std::time::{Duration, Instant};

use pando_protocol::mail::WorkerRow;
use pando_tests::cluster::Cluster;

use super::cost::scheduled;
use super::load::{LIMIT, LOOK_EVERY, Load, message, publish};
use super::measured::Measured;
use super::rows::Row;
use super::worker::{Handled, now};

/// The messages of one burst. Each takes [`super::worker::LONG_HANDLING`].
pub const BURST: u32 = 40;
/// The most workers of the pool that takes it.
pub const WORKERS: u32 = 8;
const WAKES: u32 = 20;
const POOLS: usize = 1_000;
/// After the last worker has gone to sleep, its node needs a moment to come to rest.
const SETTLES: Duration = Duration::from_secs(10);
const WATCHED: Duration = Duration::from_secs(30);
/// At 20 per second, these take ten seconds.
const PACED: u32 = 201;

/// Starts a pool of this program. Returns the file in which its workers note their messages.
async fn pool(keys: &str) -> (Load, std::path::PathBuf) {
    let cluster = super::cluster().await;
    let file = cluster.folder().join("handled");
    // A confined child cannot create a file beside the folders of the nodes.
    std::fs::write(&file, "").expect("the file for the workers");
    let own = std::env::current_exe().expect("the path of this program");
    let spec = format!(
        "name = 'bench'\n[[children]]\nid = 'work'\ncommand = [{own:?}, {file:?}]\n\
         update.healthy_for = '100ms'\n{keys}"
    );
    (Load::of_spec(cluster, &spec).await, file)
}

fn handled(file: &std::path::Path) -> Vec<Handled> {
    Handled::read(&std::fs::read_to_string(file).expect("the workers have made the file"))
}

async fn until_all_sleep(load: &Load) {
    let end = Instant::now() + LIMIT;
    while !load.row().await.workers.iter().all(WorkerRow::is_asleep) {
        assert!(Instant::now() < end, "the workers do not go to sleep");
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// The time from the send of a message until its handler runs. It includes the start of the program.
pub async fn wake() -> Measured {
    let (load, file) = pool(&format!("count = {WORKERS}\nmailbox = {{}}\nsleep.after = '200ms'")).await;
    let (producer, mut measured) = (load.producer(), Measured::default());
    for number in 1..=WAKES {
        until_all_sleep(&load).await;
        let sent = now();
        publish(&producer, [message("plain", number)].into_iter()).await;
        load.settled(number.into()).await;
        let began = handled(&file).last().expect("the message was handled").at;
        measured.put(Row::Wake, (began - sent) as f64 / 1e3);
    }
    measured
}

/// The time from the first send of a burst until its last message is done.
pub async fn burst() -> Measured {
    let (load, _) = pool(&format!("count = {WORKERS}\nmailbox = {{}}\nsleep.after = '2s'")).await;
    until_all_sleep(&load).await;
    let begun = Instant::now();
    publish(&load.producer(), (0..BURST).map(|number| message("long", number))).await;
    load.settled(BURST.into()).await;
    let mut measured = Measured::default();
    measured.put(Row::Burst, begun.elapsed().as_secs_f64());
    measured
}

/// The messages per second that reach the handlers under a rate of 20.
pub async fn rate() -> Measured {
    let mut measured = Measured::default();
    for (row, count) in [(Row::Rate1, 1), (Row::Rate8, WORKERS)] {
        let (load, file) = pool(&format!("count = {count}\nmailbox.rate = '20/s'")).await;
        publish(&load.producer(), (0..PACED).map(|number| message("plain", number))).await;
        load.settled(PACED.into()).await;
        let times = Vec::from_iter(handled(&file).iter().map(|one| one.at));
        let span = times
            .iter()
            .max()
            .zip(times.iter().min())
            .map(|(last, first)| last - first);
        measured.put(
            row,
            f64::from(PACED - 1) / (span.expect("messages were handled") as f64 / 1e6),
        );
    }
    measured
}

/// The processor time of three idle nodes, first without a tree, and then with many sleeping pools.
pub async fn many_pools() -> Measured {
    let mut cluster = super::cluster().await;
    let mut measured = Measured::default();
    let empty = idle_share(&mut cluster).await;
    let own = std::env::current_exe().expect("the path of this program");
    // Each pool starts one worker as its trial, so one tree after the other keeps their number small.
    for tree in 0..POOLS / 50 {
        let pools = (0..50).map(|number| {
            format!("[[children]]\nid = 'p{number}'\ncommand = [{own:?}]\ncount = 2\nmailbox = {{}}\nsleep.after = '100ms'\n")
        });
        let spec = format!("name = 't{tree}'\n{}", String::from_iter(pools));
        cluster.bring_up(&spec).await;
    }
    let sleeping = idle_share(&mut cluster).await;
    let children: u32 = cluster.node_rows().await.iter().map(|node| node.children).sum();
    if children > 0 {
        measured.faults.push(format!("{children} workers are awake"));
    }
    measured.put(Row::SleepingCpu, sleeping / empty);
    measured.notes.push(format!(
        "all nodes take {empty:.2} % of a core without the pools, and {sleeping:.2} % with them"
    ));
    measured
}

async fn idle_share(cluster: &mut Cluster) -> f64 {
    tokio::time::sleep(SETTLES).await;
    let pids = Vec::from_iter(cluster.nodes().flat_map(|node| [node.pid(), node.guard()]));
    let taken = || pids.iter().map(|pid| scheduled(*pid)).sum::<Duration>();
    let before = taken();
    tokio::time::sleep(WATCHED).await;
    (taken() - before).as_secs_f64() / WATCHED.as_secs_f64() * 100.0
}
