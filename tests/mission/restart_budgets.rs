//! Tests backoff, restart budgets and escalation on real processes. Each child records its own start times.
//! The test program `supervision` checks the same rules without processes.

use std::fs;
use std::path::{Path, PathBuf};

use pando_protocol::cause::CauseClass;
use pando_protocol::view::{State, TreeRow, Verdict};
use pando_tests::cluster::{Cluster, Options, SOON, said, sleeper};
use pando_tests::wait::wait_until;

/// A child that records the time of each start, then does `then`.
fn stamping(starts: &Path, then: &str) -> String {
    let stamp = env!("CARGO_BIN_EXE_stamp");
    format!(r#"["sh", "-c", "'{stamp}' '{}' 0; {then}"]"#, starts.display())
}

/// The times of the starts, in milliseconds.
fn starts(file: &Path) -> Vec<u64> {
    let text = fs::read_to_string(file).unwrap_or_default();
    let nanoseconds = text.lines().filter_map(|line| line.strip_prefix("start "));
    nanoseconds
        .map(|time| time.parse::<u64>().unwrap() / 1_000_000)
        .collect()
}

fn file(cluster: &Cluster) -> PathBuf {
    cluster.folder().join("starts")
}

/// Waits until a tree has failed.
async fn fails(cluster: &Cluster) {
    let failed = |rows: &Vec<TreeRow>| rows.iter().any(|row| row.state == State::Failed);
    wait_until("the tree to fail", SOON, async || cluster.tree().await, failed).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restarts_follow_the_backoff_and_equal_crashes_share_one_history_entry() {
    let cluster = Cluster::start().await;
    let starts_file = file(&cluster);
    let command = stamping(&starts_file, "echo boom >&2; exit 1");
    cluster
        .apply(&format!(
            r#"
name = "t"
[[children]]
id = "always"
command = {command}
backoff = {{ base = "50ms", cap = "1s" }}
intensity = "unlimited"
"#
        ))
        .await;
    let looping = |rows: &Vec<TreeRow>| {
        rows.iter()
            .any(|row| row.path.as_str() == "/t/always" && row.verdict == Verdict::Looping)
    };
    wait_until("the verdict looping", SOON, async || cluster.tree().await, looping).await;
    let many = wait_until(
        "ten starts",
        SOON,
        async || starts(&starts_file),
        |starts| starts.len() >= 10,
    )
    .await;
    // Jitter halves a delay at most. A busy machine may stretch it, so only these bounds are a promise.
    assert!(
        many.iter().filter(|at| **at - many[0] < 3_000).count() <= 12,
        "{many:?}"
    );
    assert!(
        many.windows(2).skip(6).all(|pair| pair[1] - pair[0] >= 500),
        "gaps at the cap: {many:?}"
    );
    let history = cluster.history("/t/always").await;
    assert_eq!(history.len(), 1, "equal endings fold: {history:#?}");
    assert!(history[0].count >= 9 && history[0].charged, "{history:#?}");
    assert_eq!(
        (history[0].cause.code, history[0].cause.stderr.trim()),
        (Some(1), "boom")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn five_restarts_are_made_and_the_sixth_crash_escalates_with_its_evidence() {
    let cluster = Cluster::start().await;
    let starts_file = file(&cluster);
    let command = stamping(&starts_file, "echo last words >&2; exit 3");
    // The window is wide, so that a slow machine does not let crashes be forgotten.
    cluster
        .apply(&format!(
            r#"
name = "t"
when_spent = "escalate"
recover = "never"
intensity = {{ max_restarts = 5, within = "60s" }}
[[children]]
id = "always"
command = {command}
"#
        ))
        .await;
    fails(&cluster).await;
    assert_eq!(starts(&starts_file).len(), 6, "five restarts are six starts");
    let record = cluster.history("/t").await;
    let [escalation] = &record[..] else {
        panic!("{record:#?}")
    };
    assert_eq!(escalation.cause.class, CauseClass::Escalated);
    assert!(escalation.cause.message.contains("6 crashes in"), "{escalation:#?}");
    let last = escalation.chain.last().expect("the crash below");
    assert_eq!((last.code, last.stderr.trim()), (Some(3), "last words"));
    assert_eq!(escalation.earlier.len(), 5, "the earlier five one step away");
    let (code, words) = said(&cluster.cli(&["wait", "/t", "--timeout", "5s"]));
    assert_eq!(code, Some(1), "{words}");
    assert!(!cluster.settled("/t").await.whole);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_healthy_run_returns_the_backoff_to_its_base_and_a_shorter_one_does_not() {
    let backoff = "backoff = { base = '50ms', cap = '1s', factor = 15, jitter = 0, reset_after = '5s' }";
    let child = format!("{}{backoff}\nintensity = 'unlimited'\n", sleeper("child"));
    let cluster = Cluster::running(&format!("name = 't'\n{child}")).await;
    // Nothing is drawn, so that the decision holds the delay to the millisecond.
    assert_eq!(delay_after(&cluster, 0).await.1, "50 ms");
    let (ran, delay) = delay_after(&cluster, 0).await;
    // On a very busy machine, the kill comes too late for a short run.
    assert!(delay == "750 ms" || ran >= 5.0, "{delay} after a run of {ran} s");
    assert_eq!(delay_after(&cluster, 5_500).await.1, "50 ms", "the base again");
}

/// Kills the child when it has run for so many milliseconds, and waits for it to run again. Returns the seconds that it really ran
/// (0 for less than one), and the delay that was decided.
async fn delay_after(cluster: &Cluster, millis: u64) -> (f64, String) {
    let ran = |row: &TreeRow| row.state == State::Running && row.uptime_ms.is_some_and(|up| up >= millis);
    let before = wait_until("the run", SOON, async || cluster.row("/t/child").await, ran).await;
    let kill = async || cluster.cli(&["kill", "/t/child"]);
    wait_until("the kill", SOON, kill, |killed| killed.status.success()).await;
    cluster.runs_anew("/t/child", &before).await;
    let last = cluster.history("/t/child").await.pop().expect("an ending");
    let seconds = last
        .cause
        .message
        .strip_suffix(" s")
        .and_then(|text| text.rsplit(' ').next()?.parse().ok());
    (
        seconds.unwrap_or_default(),
        last.decision.trim_start_matches("restarts after ").to_owned(),
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn nested_restart_budgets_multiply_and_the_failed_root_shows_the_original_crash() {
    let cluster = Cluster::with(Options {
        http: true,
        ..Options::default()
    })
    .await;
    let starts_file = file(&cluster);
    let command = stamping(&starts_file, "echo out of ladders >&2; exit 7");
    cluster
        .apply(&format!(
            r#"
name = "ladder"
when_spent = "escalate"
recover = "never"
intensity = {{ max_restarts = 2, within = "60s" }}
[[children]]
id = "pool"
intensity = {{ max_restarts = 2, within = "60s" }}
[[children.children]]
id = "worker"
command = {command}
"#
        ))
        .await;
    fails(&cluster).await;
    assert_eq!(starts(&starts_file).len(), 9, "three under each of three pools");
    let record = cluster.history("/ladder").await;
    let chain: Vec<&str> = record
        .iter()
        .flat_map(|entry| &entry.chain)
        .map(|cause| cause.path.as_str())
        .collect();
    assert_eq!(chain, ["/ladder/pool", "/ladder/pool/worker"], "{record:#?}");
    let worker = record[0].chain.last().expect("the worker");
    assert_eq!((worker.code, worker.stderr.trim()), (Some(7), "out of ladders"));
    assert_eq!(
        cluster.cli(&["wait", "/ladder", "--timeout", "5s"]).status.code(),
        Some(1)
    );
    for node in ["n1", "n2", "n3"] {
        let ready = cluster.get(node, "/readyz").await.expect("an answer");
        assert_eq!(ready.status, 503, "the readiness of the cluster fails: {ready:?}");
        assert_eq!(ready.body, "tree ladder has failed\n");
    }
    // Cleared by an operator, it begins again with all its budgets.
    cluster.done(&["restart", "/ladder"]);
    wait_until(
        "nine more starts",
        SOON,
        async || starts(&starts_file).len(),
        |count| *count == 18,
    )
    .await;
}
