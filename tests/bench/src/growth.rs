//! Measures how much longer each operation takes in a cluster of ten times the size.

use std::process::Stdio;
use std::time::{Duration, Instant};

use pando_protocol::message::{Found, Query};

use super::load::LIMIT;
use super::measured::Measured;
use super::rows::Row;
use pando_tests::cluster::{Cluster, NodeProcess, Options, path, sleeper, sleepers};
use pando_tests::overload::{talker, waiting};
use pando_tests::wait::wait_until;

pub async fn run() -> Measured {
    let (small, large) = (times(1).await, times(10).await);
    let mut measured = Measured::default();
    let mut notes = Vec::new();
    for ((row, small), (_, large)) in small.into_iter().zip(large) {
        measured.put(row, large.div_duration_f64(small));
        notes.push(format!("{} {small:.0?} and {large:.1?}", row.name()));
    }
    measured.notes.push(notes.join(", "));
    measured.put(Row::Replay, replay().await);
    measured
}

async fn cluster() -> Cluster {
    Cluster::with(Options {
        flags: vec!["--slots".into(), "1000".into()],
        logs: super::SHIPPED_LOGS,
        ..Options::shipped_timers()
    })
    .await
}

async fn times(factor: u32) -> Vec<(Row, Duration)> {
    let cluster = cluster().await;
    let mut times = dead_letters(&cluster, 10_000 * factor).await;

    let lines = 100_000 * factor;
    cluster.bring_up(&format!("name = 'log'\n{}", talker(lines))).await;
    times.push((
        Row::GrowthLogs,
        timed(&cluster, &["logs", "/log/talker", "--tail", &lines.to_string()]),
    ));

    let children = 60 * factor;
    let env = format!("count = {children}\nenv = {{ LARGE = '{}' }}\n", "x".repeat(60_000));
    cluster.bring_up(&(sleepers("name = 'specs'", &["pool"]) + &env)).await;
    let began = Instant::now();
    cluster.done(&["restart", "/specs"]);
    cluster.whole("/specs").await;
    times.push((Row::GrowthSpecs, began.elapsed()));
    cluster.done(&["delete", "specs", "--wait"]);

    let members: String = (1..=children).map(|number| sleeper(&format!("c{number}"))).collect();
    let began = Instant::now();
    cluster
        .apply(&format!("name = 'group'\nstrategy = 'one_for_all'\n{members}"))
        .await;
    cluster.whole(&format!("/group/c{children}")).await;
    times.push((Row::GrowthGroup, began.elapsed()));
    times
}

async fn dead_letters(cluster: &Cluster, count: u32) -> Vec<(Row, Duration)> {
    let worker = std::env::current_exe().expect("the path of this program");
    let mailbox = "{ max_attempts = 1, prefetch = 100, max_messages = 1000000, max_bytes = '512MiB' }";
    cluster
        .apply(&format!(
            "name = 'dead'\n[[children]]\nid = 'w'\ncommand = [{worker:?}]\nmailbox = {mailbox}\n"
        ))
        .await;
    // Failures would make the worker sick, and it would then get one message a minute.
    std::fs::write(cluster.folder().join("lines"), "reject\n".repeat(count as usize)).expect("a file");
    cluster.done(&["send", "/dead/w", "--lines", "lines"]);
    let all_dead = async || {
        let look = async || cluster.ask(Query::Mailboxes(Some(path("/dead/w")))).await;
        wait_until(
            "dead letters",
            LIMIT,
            look,
            |found| matches!(found, Found::Mailboxes(rows) if rows[0].dead == u64::from(count)),
        )
        .await;
    };
    all_dead().await;
    let list = timed(cluster, &["dead-letters", "ls", "/dead/w"]);
    cluster.done(&["mailbox", "pause", "/dead/w"]);
    let redrive = timed(cluster, &["dead-letters", "redrive", "/dead/w"]);
    cluster.done(&["mailbox", "resume", "/dead/w"]);
    all_dead().await;
    let purge = timed(cluster, &["dead-letters", "purge", "/dead/w", "--yes"]);
    vec![
        (Row::GrowthList, list),
        (Row::GrowthRedrive, redrive),
        (Row::GrowthPurge, purge),
    ]
}

/// The time to start a cluster on its log, divided by the time in which the log was written.
async fn replay() -> f64 {
    let mut cluster = cluster().await;
    let began = Instant::now();
    cluster.apply(&waiting("waiting", 9_998)).await;
    cluster
        .apply("name = 'crash'\n[[children]]\nid = 'c'\ncount = 100\nintensity = 'unlimited'\ncommand = ['false']\n")
        .await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    cluster.nodes().for_each(NodeProcess::kill);
    let (written, began) = (began.elapsed(), Instant::now());
    cluster.nodes().for_each(NodeProcess::start);
    cluster.status().await;
    began.elapsed().div_duration_f64(written)
}

/// How long a command of the command line takes. It must succeed.
pub fn timed(cluster: &Cluster, words: &[&str]) -> Duration {
    let began = Instant::now();
    let output = cluster
        .cli_command(words)
        .stdout(Stdio::null())
        .output()
        .expect("pando runs");
    assert!(
        output.status.success(),
        "pando {}: {}",
        words.join(" "),
        String::from_utf8_lossy(&output.stderr)
    );
    began.elapsed()
}
