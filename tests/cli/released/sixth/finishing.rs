//! Checks that the workers that release 0.10 stored in `/finish-*` run their messages again, and finish them before a restart.
//!
//! The message `long` runs until the database is there.

use serde_json::json;

use super::super::dev_cluster::DevCluster;
use super::super::rows::text_of;
use super::super::third::working::row;
use super::members::{wait_for_mailbox, wait_for_state};

/// Each member that is restarted, with its worker.
const RESTARTED: [(&str, &str); 2] = [("alone", "alone"), ("group", "group/w")];

pub async fn begin_restarts(cluster: &DevCluster<'_>, set: &str) {
    for (member, worker) in RESTARTED {
        let worker = format!("/finish-{set}/{worker}");
        let again = json!({ "in_flight": 1, "redelivered": 1, "charged": 0, "done": 0 });
        wait_for_mailbox(cluster, &worker, again).await;
        cluster.pando(&format!("restart /finish-{set}/{member}"));
        let now = row(cluster, &worker).await;
        assert!(
            text_of(&now, "waiting").contains("finishes message long first"),
            "{now:#}"
        );
    }
    assert_eq!(
        row(cluster, &format!("/finish-{set}/group/web")).await["state"],
        "running"
    );
}

pub async fn assert_restarts_end(cluster: &DevCluster<'_>, set: &str) {
    for (_, worker) in RESTARTED {
        let worker = format!("/finish-{set}/{worker}");
        let now = wait_for_mailbox(cluster, &worker, json!({ "done": 1, "charged": 0 })).await;
        assert_eq!(now["redelivered"], 1, "the restart has interrupted {worker}");
        wait_for_state(cluster, &worker, "running").await;
    }
}
