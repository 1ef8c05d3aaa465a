//! Checks that the hangs and crashes that release 0.10 stored in `/hangs-*` still count against their messages.

use serde_json::json;

use super::super::dev_cluster::DevCluster;
use super::members::{charged_attempts, wait_for_mailbox};

/// The message then hangs for three seconds.
pub fn resume_hung_message(cluster: &DevCluster<'_>, set: &str) {
    cluster.pando(&format!("mailbox resume /hangs-{set}/hung"));
}

pub async fn assert_third_hang_makes_a_dead_letter(cluster: &DevCluster<'_>, set: &str) {
    let hung = format!("/hangs-{set}/hung");
    wait_for_mailbox(cluster, &hung, json!({ "dead": 1 })).await;
    assert_eq!(charged_attempts(cluster, &hung, "hangs").await.len(), 3);
}

/// A sick worker gets a last attempt only once in some minutes, and a restart ends the present wait.
pub async fn assert_last_attempts_take_turns(cluster: &DevCluster<'_>, set: &str) {
    let sick = format!("/hangs-{set}/sick");
    cluster.pando(&format!("restart {sick} --wait"));
    cluster.pando(&format!("mailbox resume {sick}"));
    wait_for_mailbox(cluster, &sick, json!({ "dead": 2, "waiting": 2, "charged": 6 })).await;
}
