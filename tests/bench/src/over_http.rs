//! Compares sending messages over HTTP with `pando send --lines`.
//! Both clients are programs that read files and ask the leader.

use std::fs;
use std::process::Command;
use std::time::Instant;

use pando_protocol::mail::MAX_BATCH;

use super::load::{Load, MAILBOX, message};
use super::measured::Measured;
use super::rows::Row;
use super::throughput::MESSAGES;
use pando_tests::cluster::{Cluster, Options};

/// Sends the same lines in both ways while nothing is delivered. Curl makes one request at a time.
pub async fn run() -> Measured {
    let cluster = Cluster::with(Options {
        logs: super::SHIPPED_LOGS,
        http: true,
        ..Options::shipped_timers()
    })
    .await;
    let mut load = Load::on(cluster, "", &[]).await;
    load.pause().await;
    let (cluster, requests) = (&mut load.cluster, MESSAGES as usize / MAX_BATCH);
    let batch: Vec<u8> = (0..MAX_BATCH as u32)
        .flat_map(|number| [message("order", number).payload.bytes(), b"\n"].concat())
        .collect();
    fs::write(cluster.folder().join("all"), batch.repeat(requests)).expect("a file");
    fs::write(cluster.folder().join("batch"), batch).expect("a file");
    let token =
        String::from_utf8(cluster.cli(&["token", "create", "bench", "--role", "producer"]).stdout).expect("a token");
    let url = format!(
        "http://{}/v1/lines{MAILBOX}",
        cluster.node(&load.leader).http().expect("an HTTP port")
    );

    let by_pando = rate(&mut cluster.cli_command(&[
        "send",
        MAILBOX,
        "--lines",
        "all",
        "--endpoints",
        cluster.address(&load.leader),
    ]));
    let flags = [
        "-qfsS",
        "--noproxy",
        "*",
        "--oauth2-bearer",
        token.trim(),
        "--data-binary",
        "@batch",
    ];
    let by_curl = rate(
        Command::new("curl")
            .current_dir(cluster.folder())
            .args(flags)
            .args(vec![url; requests]),
    );

    let mut measured = Measured::default();
    measured.put(Row::HttpLines, by_curl);
    measured.put(Row::HttpShare, by_curl / by_pando);
    let enqueued = load.row().await.enqueued;
    if enqueued != 2 * u64::from(MESSAGES) {
        measured
            .faults
            .push(format!("{enqueued} messages were accepted instead of twice {MESSAGES}"));
    }
    measured
}

fn rate(client: &mut Command) -> f64 {
    let begun = Instant::now();
    let output = client.output().expect("pando and curl are installed");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    f64::from(MESSAGES) / begun.elapsed().as_secs_f64()
}
