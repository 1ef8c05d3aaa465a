//! Tests that a node reports why it has lost its lease.

use pando_tests::cluster::{Cluster, Options, SHORT_LEASE, SOON};
use pando_tests::wait::{pass, wait_until};
use rustix::process::Signal;

async fn lost_for(cluster: &Cluster, node: &str, reason: &str) {
    let series = format!("pando_lease_losses_total{{reason=\"{reason}\"}}");
    let count = async || {
        cluster
            .get(node, "/metrics")
            .await
            .ok()
            .and_then(|metrics| metrics.sample(&series))
    };
    wait_until(&series, SOON, count, |count| *count >= Some(1.0)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_reports_whether_its_own_pause_or_unreachable_voters_ended_its_lease() {
    let mut cluster = Cluster::with(Options {
        voters: 1,
        agents: 1,
        http: true,
        ..Options::short_lease()
    })
    .await;
    cluster.node("n1").signal(Signal::STOP);
    lost_for(&cluster, "n2", "majority_unreachable").await;
    assert!(
        cluster
            .node("n2")
            .log_tail(1_000)
            .contains("this node could not reach n1")
    );
    // The two leases do not end at the same moment.
    pass(SHORT_LEASE / 2).await;
    cluster.node("n1").signal(Signal::CONT);
    lost_for(&cluster, "n1", "node_stalled").await;
}
