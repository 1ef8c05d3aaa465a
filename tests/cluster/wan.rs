//! Tests that the profile `wan` tolerates the delays of a network between sites.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use pando_tests::cluster::{Cluster, sleeper};
use pando_tests::wait::pass;

use crate::relay::behind_relays;

const CHILDREN: usize = 30;

/// What runs: each process by its number and when it began, which name it for good.
async fn thirty_healthy_children(cluster: &Cluster) -> BTreeMap<u32, u64> {
    let child = |number| sleeper(&format!("c{number}"));
    cluster
        .bring_up(&format!("name = 't'\n{}", (0..CHILDREN).map(child).collect::<String>()))
        .await;
    let running = cluster.all_children();
    assert_eq!(running.len(), CHILDREN);
    for row in cluster.node_rows().await {
        assert_eq!(row.children as usize, CHILDREN / 3, "spread over all nodes: {row:?}");
    }
    running
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "waits for three leases of 20 s; `.ci/long` runs it"]
async fn under_wan_a_delay_of_200_ms_between_peers_restarts_no_child() {
    /// Three leases of the profile `wan`.
    const LONG: Duration = Duration::from_secs(60);
    let (cluster, relays) = behind_relays().await;
    let before = thirty_healthy_children(&cluster).await;
    relays
        .iter()
        .for_each(|relay| relay.trouble(0, Duration::from_millis(200)));
    pass(LONG).await;
    // The cluster works meanwhile: a change goes through, by the delayed network too.
    let asked = Instant::now();
    cluster.done(&["stop", "/t/c0"]);
    assert!(
        asked.elapsed() >= Duration::from_millis(400),
        "the delay is real: {:?}",
        asked.elapsed()
    );
    cluster.done(&["start", "/t/c0"]);
    relays.iter().for_each(|relay| relay.trouble(0, Duration::ZERO));
    cluster.whole("/t").await;
    let after = cluster.all_children();
    let same = before
        .iter()
        .filter(|(pid, began)| after.get(pid) == Some(began))
        .count();
    assert_eq!(
        (same, after.len()),
        (CHILDREN - 1, CHILDREN),
        "only what was stopped by hand has begun anew"
    );
    for row in cluster.node_rows().await {
        assert_eq!(row.losses, 0, "{row:?}");
    }
}
