//! Checks that the children that release 0.10 stored in `/tries-*` are still in their tries.

use super::super::dev_cluster::DevCluster;
use super::super::fifth::recovery::explain;
use super::super::rows::text_of;
use super::members::{wait_for_next_run, wait_for_state};

/// A crash ends the try of `one`. The try of `budget` has a restart left.
pub async fn assert_go_on(cluster: &DevCluster<'_>, set: &str) {
    for (name, stored_try, try_after_crash) in [("one", 3, 4), ("budget", 1, 1)] {
        let child = format!("/tries-{set}/{name}");
        let before = wait_for_state(cluster, &child, "running").await;
        assert_is_in_try(cluster, &child, stored_try).await;
        cluster.pando(&format!("kill {child}"));
        wait_for_next_run(cluster, &before).await;
        assert_is_in_try(cluster, &child, try_after_crash).await;
    }
}

async fn assert_is_in_try(cluster: &DevCluster<'_>, child: &str, number: u32) {
    let explanation = explain(&cluster.client, child).await;
    let now = text_of(&explanation, "now");
    assert!(now.contains(&format!("try {number} is running")), "{child} {now}");
}
