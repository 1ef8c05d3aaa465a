//! Tests the traces that real nodes send to a collector.
//! The tests need the feature `traces`, and so a second build of the node.

#![cfg(feature = "traces")]

mod collector;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path as FilePath, PathBuf};
use std::time::{Duration, Instant};

use pando_tests::cluster::{Cluster, Options, SOON, free_address, sleepers};
use pando_tests::programs;
use pando_tests::wait::wait_until;

use self::collector::{Collector, Span};

const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
const CALLER: &str = "b7ad6b7169203331";
/// A node that is told to go has ended by then, whatever its collector does: children stop within a moment, and the last traces have a
/// second.
const GONE: Duration = Duration::from_secs(20);

async fn traced(collector: &str) -> Cluster {
    programs::folder(); // The examples that run as children.
    let flags = vec!["--otlp".to_owned(), collector.to_owned()];
    let program = Some(PathBuf::from(env!("CARGO_BIN_EXE_other-node")));
    Cluster::with(Options {
        flags,
        program,
        ..Options::default()
    })
    .await
}

fn by_name(spans: &[Span]) -> BTreeMap<&str, Vec<&Span>> {
    let mut names = BTreeMap::<_, Vec<_>>::new();
    for span in spans {
        names.entry(span.name.as_str()).or_default().push(span);
    }
    names
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_sends_one_trace_from_the_apply_of_a_tree_to_its_last_ready_child() {
    let collector = Collector::start().await;
    let cluster = traced(collector.url()).await;
    cluster.bring_up(&sleepers("name = 't'", &["a", "b"])).await;
    let spans = collector.trace_of("apply t", SOON).await;
    let names = by_name(&spans);
    println!("{spans:#?}");
    let [root] = names["apply t"].as_slice() else {
        panic!("told once, by the leader")
    };
    assert_eq!(
        (root.parent.as_str(), &root.error, root.attribute("pando.children")),
        ("", &None, "2")
    );
    for (child, path) in [("child /t/a", "/t/a"), ("child /t/b", "/t/b")] {
        let [child] = names[child].as_slice() else {
            panic!("one span of {child}")
        };
        assert_eq!(
            (child.parent.as_str(), child.attribute("pando.path")),
            (root.id.as_str(), path)
        );
        assert_eq!(child.attribute("pando.node"), cluster.home(path).await);
        assert!(
            root.times.0 <= child.times.0 && child.times.1 <= root.times.1,
            "it lies within the whole"
        );
        assert_eq!(child.marks, ["child_assigned", "child_started", "child_ready"]);
        let steps: Vec<&str> = spans
            .iter()
            .filter(|span| span.parent == child.id)
            .map(|span| span.name.as_str())
            .collect();
        assert_eq!(steps, ["place", "start", "become ready"]);
    }
    let ids: BTreeSet<&str> = spans.iter().map(|span| span.id.as_str()).collect();
    assert_eq!(ids.len(), spans.len(), "no span is told twice");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_is_one_trace_from_its_sender_through_its_attempts_to_its_end() {
    let collector = Collector::start().await;
    let cluster = traced(collector.url()).await;
    let tree = r#"
name = "t"
[[children]]
id = "fed"
command = ["mail-worker"]
backoff = { base = "10ms", cap = "100ms" }
mailbox = { max_attempts = 2 }
"#;
    cluster.apply(tree).await;
    cluster.whole("/t").await;
    let header = format!("traceparent=00-{TRACE}-{CALLER}-01");
    cluster.done(&["send", "/t/fed", "abort 7", "--id", "seven", "--header", &header]);
    let spans = collector.trace_of("dead letter /t/fed", SOON).await;
    // The node of the worker tells its attempts, and may do so later than the leader.
    let has_attempts = |spans: &Vec<Span>| spans.iter().filter(|span| span.name == "process /t/fed").count() == 2;
    let all = async || {
        collector
            .spans()
            .into_iter()
            .filter(|span| span.trace == spans[0].trace)
            .collect()
    };
    let spans = wait_until("both attempts", SOON, all, has_attempts).await;
    println!("{spans:#?}");
    let names = by_name(&spans);
    assert_eq!(
        (spans.len(), spans[0].trace.as_str()),
        (4, TRACE),
        "all of it is in the caller's trace"
    );
    let [sent] = names["send /t/fed"].as_slice() else {
        panic!("one sending")
    };
    assert_eq!(
        (
            sent.parent.as_str(),
            &sent.error,
            sent.attribute("messaging.message.id")
        ),
        (CALLER, &None, "seven")
    );
    let attempts: BTreeSet<&str> = names["process /t/fed"]
        .iter()
        .map(|span| span.attribute("pando.attempt"))
        .collect();
    assert_eq!(attempts, BTreeSet::from(["1", "2"]));
    for attempt in &names["process /t/fed"] {
        assert_eq!(
            (attempt.parent.as_str(), attempt.attribute("pando.outcome")),
            (sent.id.as_str(), "ended")
        );
        assert_eq!(attempt.marks, ["started"]);
        assert!(attempt.error.is_some());
    }
    let [dead] = names["dead letter /t/fed"].as_slice() else {
        panic!("told once, by the leader")
    };
    assert_eq!(
        (dead.parent.as_str(), dead.attribute("pando.charged")),
        (sent.id.as_str(), "2")
    );
    assert_eq!(dead.marks, ["attempt", "attempt"], "the evidence of each");

    cluster.done(&["send", "/t/fed", "order 8"]);
    let is_done = |spans: &Vec<Span>| spans.iter().any(|span| span.attribute("pando.outcome") == "done");
    let spans = wait_until("the attempt that succeeds", SOON, async || collector.spans(), is_done).await;
    let done = spans
        .iter()
        .find(|span| span.attribute("pando.outcome") == "done")
        .expect("it is there");
    let sent = wait_until(
        "its sending",
        SOON,
        async || sending_of(&collector, &done.trace),
        Option::is_some,
    )
    .await;
    let sent = sent.expect("it is there");
    assert_eq!(
        (sent.parent.as_str(), &done.parent, &done.error),
        ("", &sent.id, &None),
        "a trace of its own"
    );
}

fn sending_of(collector: &Collector, trace: &str) -> Option<Span> {
    collector
        .spans()
        .into_iter()
        .find(|span| span.trace == trace && span.name == "send /t/fed")
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreachable_trace_collector_does_not_disturb_the_cluster_and_each_node_logs_it_at_most_once() {
    let mut cluster = traced(&format!("http://{}", free_address("127.0.0.1"))).await;
    cluster.bring_up(&sleepers("name = 't'", &["a"])).await;
    let logs: Vec<PathBuf> = cluster.nodes().map(|node| node.log()).collect();
    let said = || {
        logs.iter()
            .map(|log| lines_with("the collector takes no traces, so they are lost", log))
            .collect()
    };
    let is_said = |said: &Vec<usize>| said.iter().any(|count| *count > 0);
    wait_until("a word on it", SOON, async || said(), is_said).await;
    cluster.bring_up(&sleepers("name = 'u'", &["a"])).await;
    assert!(
        said().iter().all(|count| *count <= 1),
        "each node says it once, and not for each batch: {:?}",
        said()
    );
    let leader = cluster.leader().await;
    let began = Instant::now();
    cluster.node(&leader).terminate();
    cluster.node(&leader).ended(GONE);
    println!("{leader} ended after {:?}", began.elapsed());
}

fn lines_with(text: &str, log: &FilePath) -> usize {
    fs::read_to_string(log)
        .expect("the log of a node")
        .lines()
        .filter(|line| line.contains(text))
        .count()
}
