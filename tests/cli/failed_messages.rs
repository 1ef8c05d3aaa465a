//! Tests the rules in `docs/failed-messages.md`, with a real concurrent worker.

use std::fs;
use std::time::Duration;

use pando_tests::cluster::{Cluster, NodeProcess, Options, SOON, repository};
use pando_tests::wait::{pass, wait_until};
use pando_tests::{needs, programs};
use serde_json::Value;

use super::{pando, spec_file};

async fn one_node() -> Cluster {
    Cluster::with(Options {
        voters: 1,
        http: true,
        ..Options::default()
    })
    .await
}

/// Starts the tree `t` with the pool `w`. Without Python it returns `false`.
async fn start(cluster: &Cluster, count: u32, mailbox: &str, recycle_after: Option<u32>) -> bool {
    if !needs::programs(&["python3"]) {
        return false;
    }
    let (worker, runs) = (
        repository().join("tests/fixtures/asyncio_worker.py"),
        cluster.folder().join("runs"),
    );
    let limit = recycle_after.map(|count| format!(", '{count}'")).unwrap_or_default();
    let command = format!("['python3', {worker:?}, {runs:?}{limit}]");
    let spec =
        format!("name = 't'\n[[children]]\nid = 'w'\ncount = {count}\ncommand = {command}\nmailbox = {{ {mailbox} }}");
    cluster.apply(&spec).await;
    cluster.whole("/t").await;
    true
}

fn send(cluster: &Cluster, lines: impl IntoIterator<Item = String>) {
    spec_file(
        cluster,
        "lines",
        &lines.into_iter().map(|line| line + "\n").collect::<String>(),
    );
    pando(cluster, "send t/w --lines lines").with_code(0);
}

/// Waits until the mailbox is empty, and returns how many messages are done and dead, and how many attempts were charged.
fn emptied(cluster: &Cluster) -> [u64; 3] {
    let rows = pando(cluster, "mailbox wait t/w --timeout 5m --output json")
        .with_code(0)
        .json();
    ["done", "dead", "charged"].map(|field| rows[0][field].as_u64().expect("a number"))
}

fn mailbox(cluster: &Cluster) -> Value {
    pando(cluster, "mailbox t/w --output json").with_code(0).json()
}

fn runs(cluster: &Cluster) -> Vec<String> {
    fs::read_to_string(cluster.folder().join("runs"))
        .unwrap_or_default()
        .lines()
        .map(String::from)
        .collect()
}

/// How many restarts a budget has paid for, and how many there were in all.
async fn restarts(cluster: &Cluster, cause: &str) -> [f64; 2] {
    let metrics = cluster.get("n1", "/metrics").await.expect("an answer");
    let of = |name| {
        metrics
            .sample(&format!("pando_{name}_total{{path=\"/t/w/0\",cause=\"{cause}\"}}"))
            .unwrap_or(0.0)
    };
    [of("restarts"), of("all_restarts")]
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_is_too_long_for_the_reader_becomes_a_dead_letter() {
    let cluster = one_node().await;
    if start(&cluster, 1, "", None).await {
        send(&cluster, ["x".repeat(70_000), "good".into()]);
        assert_eq!(emptied(&cluster), [1, 1, 3]);
        let letter = pando(&cluster, "dead-letters show t/w 1").with_code(0).stdout;
        assert!(letter.contains("chunk"), "the traceback is the evidence: {letter}");
        assert_eq!(restarts(&cluster, "crash").await[0], 0.0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn five_poison_messages_stay_dead_and_their_restarts_are_visible() {
    let cluster = one_node().await;
    if start(&cluster, 1, "", None).await {
        for number in 1..=5 {
            send(&cluster, [format!("kill {number}")]);
            assert_eq!(emptied(&cluster), [0, number, 3 * number]);
        }
        assert_eq!(pando(&cluster, "ask t/w good").with_code(0).stdout.trim(), "handled");
        assert_eq!((emptied(&cluster), runs(&cluster).len()), ([1, 5, 15], 16));
        assert_eq!(runs(&cluster)[..2], ["kill 1 first", "kill 1 again"]);
        assert_eq!(
            (restarts(&cluster, "crash").await, cluster.row("/t/w/0").await.restarts),
            ([0.0, 15.0], 15)
        );
        assert!(pando(&cluster, "tree --output json").stdout.contains("churning"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_crash_in_a_concurrent_pool_charges_only_its_message() {
    let cluster = one_node().await;
    if start(&cluster, 3, "prefetch = 50, max_attempts = 1", None).await {
        send(
            &cluster,
            (0..600).map(|number| {
                if number == 200 {
                    "kill".into()
                } else {
                    format!("sleep 0.3 {number}")
                }
            }),
        );
        assert_eq!(emptied(&cluster), [599, 1, 1]);
        let crashes = runs(&cluster).iter().filter(|run| run.starts_with("kill")).count();
        assert!(
            crashes <= 7,
            "50 suspects are halved six times, but there were {crashes} crashes"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn with_max_attempts_1_an_outage_repeats_no_message_and_an_event_names_the_redrive_command() {
    let cluster = one_node().await;
    if start(&cluster, 1, "max_attempts = 1, prefetch = 1", None).await {
        send(&cluster, ["fail earlier".into(), "good".into()]);
        assert_eq!(emptied(&cluster), [1, 1, 1]);
        send(&cluster, (0..8).map(|number| format!("fail {number}")));
        wait_until(
            "the worker to be sick",
            SOON,
            async || mailbox(&cluster),
            |row| row["dead"] == 7,
        )
        .await;
        let waited = pando(&cluster, "mailbox wait t/w --timeout 2s").with_code(1);
        assert!(
            waited.stderr.contains("2 waiting") && waited.stderr.contains("next last attempt"),
            "{waited:?}"
        );
        assert_eq!(runs(&cluster).len(), 2 + 6);

        send(&cluster, ["good".into()]);
        pando(&cluster, "restart t/w").with_code(0);
        assert_eq!(emptied(&cluster), [2, 9, 9]);
        let events = cluster.events().await;
        let advice = events
            .iter()
            .find_map(|event| event.text.split_once("6 messages of /t/w became dead letters"));
        let command = advice
            .and_then(|(_, rest)| rest.split('`').nth(1))
            .unwrap_or_else(|| panic!("{events:#?}"));
        let preview = pando(&cluster, &format!("{} --dry-run", &command["pando ".len()..]))
            .with_code(0)
            .stdout;
        assert!(
            preview.contains("8 dead letters would be redriven"),
            "all but the earlier one: {preview}"
        );
        pando(&cluster, "mailbox pause t/w").with_code(0);
        pando(&cluster, "dead-letters redrive t/w --since 2099-01-01").with_code(0);
        assert_eq!(mailbox(&cluster)["dead"], 9);
        pando(&cluster, &command["pando ".len()..]).with_code(0);
        assert_eq!(mailbox(&cluster)["dead"], 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_that_recycles_itself_costs_no_budget() {
    let cluster = one_node().await;
    if start(&cluster, 1, "max_attempts = 1", Some(50)).await {
        send(&cluster, (0..525).map(|number| format!("good {number}")));
        assert_eq!(emptied(&cluster), [525, 0, 0]);
        assert_eq!(restarts(&cluster, "normal").await, [0.0, 10.0]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_loss_of_all_nodes_at_once_makes_no_dead_letter() {
    let mut cluster = Cluster::start().await;
    if start(&cluster, 3, "", None).await {
        send(&cluster, ["sleep 3".into()]);
        wait_until(
            "the job to start",
            SOON,
            async || runs(&cluster),
            |runs| !runs.is_empty(),
        )
        .await;
        cluster.nodes().for_each(NodeProcess::kill);
        for node in ["n1", "n2", "n3"] {
            cluster.node(node).wait_for_guard();
            cluster.node(node).start();
            pass(Duration::from_millis(700)).await;
        }
        assert_eq!(emptied(&cluster), [1, 0, 0]);
        assert_eq!(runs(&cluster)[..2], ["sleep 3 first", "sleep 3 again"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failing_scheduled_message_runs_once_for_each_time_and_apply_warns_of_a_low_prefetch() {
    let mut cluster = one_node().await;
    let (program, runs_file) = (programs::folder().join("pando"), cluster.folder().join("runs"));
    let script = format!(
        "echo $PANDO_HEADER_SCHEDULED_FOR $PANDO_REDELIVERED >> {}; exit 1",
        runs_file.display()
    );
    let spec = format!(
        "name = 't'\n[[children]]\nid = 'w'\ncommand = [{program:?}, 'work', '--concurrency=40', '--', 'sh', '-c', '{script}']\n\
         mailbox = {{ max_attempts = 1, schedule = [{{ cron = '* * * * * *' }}] }}"
    );
    cluster.apply(&spec).await;
    spec_file(&cluster, "t.toml", &spec);
    let applied = pando(&cluster, "apply t.toml").with_code(0);
    assert!(applied.stderr.contains("only 16 messages run at once"), "{applied:?}");
    let is_held_back = |row: &Value| row["waiting"].as_u64() >= Some(2) && row["dead"].as_u64() >= Some(6);
    wait_until("the worker to be sick", SOON, async || mailbox(&cluster), is_held_back).await;
    let log = cluster.node("n1").log_tail(10_000);
    assert!(
        log.lines()
            .any(|line| line.contains("raise mailbox.prefetch") && line.contains("/t/w")),
        "{log}"
    );
    let mut times = runs(&cluster);
    let count = times.len();
    times.sort();
    times.dedup();
    assert!(
        times.len() == count && times.iter().all(|time| time.ends_with("Z 0")),
        "{times:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_logs_the_failure_of_a_tree_only_once_even_if_the_node_restarts() {
    let mut cluster = one_node().await;
    cluster
        .apply("name = 't'\nwhen_spent = 'escalate'\nrecover = 'never'\n[[children]]\nid = 'c'\ncommand = ['false']")
        .await;
    let log = cluster.node("n1").log();
    let read = async || fs::read_to_string(&log).unwrap_or_default();
    wait_until("the line", SOON, read, |text| {
        text.contains("a tree has failed") && text.contains("exit code 1")
    })
    .await;
    // A node that restarts logs the events of the last five seconds again.
    pass(Duration::from_secs(6)).await;
    cluster.stop();
    cluster.node("n1").start();
    cluster.all_up().await;
    assert_eq!(
        fs::read_to_string(&log).unwrap().matches("a tree has failed").count(),
        1
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_payload_for_which_the_handler_finds_no_command_becomes_a_dead_letter() {
    let cluster = one_node().await;
    let command = format!("[{:?}, 'work', '--', 'sh']", programs::folder().join("pando"));
    cluster
        .apply(&format!(
            "name = 't'\n[[children]]\nid = 'w'\ncount = 1\ncommand = {command}\nmailbox = {{}}"
        ))
        .await;
    send(&cluster, ["no-such-program".into(), "true".into()]);
    assert_eq!(
        (emptied(&cluster), restarts(&cluster, "crash").await),
        ([1, 1, 3], [0.0, 3.0])
    );
}
