//! Tests a wall clock that jumps, and a node process that is paused for longer than its lease.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use pando_protocol::cause::CauseClass;
use pando_tests::clock::FakeClock;
use pando_tests::cluster::{Cluster, Options, SHORT_LEASE, SOON, sleepers, started_at};
use pando_tests::lifetimes::{lives, now, overlap};
use pando_tests::rules::is_long_run;
use pando_tests::wait::{pass, wait_until};
use rustix::process::Signal;

/// With `PANDO_LONG=1`, n3 stands still for this long. Otherwise it does so for two leases.
const PAUSE: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread")]
async fn a_wall_clock_jump_restarts_no_child_and_a_node_paused_beyond_its_lease_loses_its_children() {
    // A certificate is over when the wall clock says so, and a node whose clock is two years ahead would trust no other one
    // any more. That is not what this is about, so they are valid for longer.
    let validity = Duration::from_secs(5 * 365 * 24 * 3600);
    let own_flags = |name: &str| vec!["--label".into(), format!("host={name}")];
    let mut cluster = Cluster::with(Options {
        own_flags,
        validity,
        ..Options::short_lease()
    })
    .await;
    let Some(clock) = FakeClock::of(&mut cluster, "n2").await else {
        return;
    };
    let beats = |id: &str| cluster.folder().join(format!("beats-{id}"));
    let (of_n2, of_n3) = (beats("two"), beats("three"));
    let witness = env!("CARGO_BIN_EXE_witness");
    let child = |id: &str, file: &PathBuf, place: &str| {
        format!(
            "[[children]]\nid = \"{id}\"\ncommand = [\"{witness}\", \"{}\"]\nplace = {{ {place} }}\n",
            file.display()
        )
    };
    let (two, three) = (
        child("two", &of_n2, "require = [\"host=n2\"]"),
        child("three", &of_n3, "prefer = [\"host=n3\"]"),
    );
    cluster.bring_up(&format!("name = \"t\"\n{two}{three}")).await;
    let before = (cluster.row("/t/two").await, session_of(&cluster, "n2").await);
    let began = started_at(before.0.pid.expect("it runs"));
    let before_jumps = before.0.incarnation;

    for (offset, tree) in [("+2y", "ahead"), ("-1h", "behind")] {
        clock.set("+0");
        let is_right = |status: &String| !status.contains("the clock of n2");
        wait_until(
            "the clock to be right",
            SOON,
            async || cluster.done(&["status"]),
            is_right,
        )
        .await;
        cluster.make_leader("n2").await;
        clock.set(offset);
        pass(SHORT_LEASE).await;
        wait_until(
            "another leader",
            SOON,
            async || cluster.leader().await,
            |leader| leader != "n2",
        )
        .await;
        cluster.bring_up(&sleepers(&format!("name = '{tree}'"), &["x"])).await;
        let stamps: Vec<_> = cluster.events().await.iter().map(|event| event.at).collect();
        assert!(
            stamps.iter().all(|at| at.abs_diff(now()) < 600_000),
            "a wrong time is in the log: {stamps:?}"
        );
        let after = (cluster.row("/t/two").await, session_of(&cluster, "n2").await);
        assert_eq!(
            (after.0.pid, after.0.incarnation, after.1),
            (before.0.pid, before.0.incarnation, before.1.clone()),
            "{offset}"
        );
        assert_eq!(started_at(before.0.pid.expect("it runs")), began);
        assert_eq!(lives(&of_n2).len(), 1);
    }
    for path in ["/t/two", "/t/three"] {
        let history = cluster.history(path).await;
        assert!(history.is_empty(), "{path}: {history:#?}");
    }

    let (old, session) = (cluster.row("/t/three").await, session_of(&cluster, "n3").await);
    assert_eq!(old.node.as_ref().map(ToString::to_string), Some("n3".into()));
    cluster.node("n3").signal(Signal::STOP);
    let (stopped, paused) = (now(), Instant::now());
    let new = cluster.runs_anew("/t/three", &old).await;
    assert_ne!(new.node, old.node);
    let pause = if is_long_run() { PAUSE } else { SHORT_LEASE * 2 };
    pass(pause.saturating_sub(paused.elapsed())).await;
    cluster.node("n3").signal(Signal::CONT);
    let is_new = |now: &Option<String>| now.is_some() && *now != session;
    wait_until(
        "another session of n3",
        SOON,
        async || session_of(&cluster, "n3").await,
        is_new,
    )
    .await;
    pass(Duration::from_secs(1)).await; // Time for whatever it would still do under the old one.
    cluster.whole("/t").await;

    let lives = lives(&of_n3);
    assert_eq!((overlap(&lives), lives.len()), (None, 2), "{lives:#?}");
    let (before, after) = (
        lives[&old.incarnation.expect("it ran").0],
        lives[&new.incarnation.expect("it runs").0],
    );
    assert!(
        before.last <= stopped + SHORT_LEASE.as_millis() as u64,
        "the guard stopped it at the lease's end: {lives:#?}, {stopped}"
    );
    assert!(after.first > before.last, "{lives:#?}");
    assert!(cluster.children("n3").is_empty(), "nothing moves back by itself");
    let history = cluster.history("/t/three").await;
    let [lost] = &history[..] else { panic!("{history:#?}") };
    assert!(
        lost.cause.class == CauseClass::NodeLost && !lost.charged && lost.cause.message.contains("lease"),
        "{lost:?}"
    );
    assert_eq!(cluster.row("/t/two").await.incarnation, before_jumps);
}

async fn session_of(cluster: &Cluster, node: &str) -> Option<String> {
    let rows = cluster.node_rows().await;
    rows.into_iter()
        .find(|row| row.name.as_str() == node)?
        .session
        .map(|session| session.to_string())
}
