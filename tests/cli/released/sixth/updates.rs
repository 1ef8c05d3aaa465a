//! Checks the halted updates that release 0.10 stored in `/resume-*` and `/halt-*`.
//!
//! The new version gets ready once the database is there.

use pando_tests::cluster::SOON;
use pando_tests::wait::wait_until;

use super::super::dev_cluster::DevCluster;
use super::super::rows::text_of;
use super::super::third::working::row;
use super::members::wait_for_version;

pub async fn assert_only_the_first_goes_on(cluster: &DevCluster<'_>, set: &str) {
    wait_for_version(cluster, &format!("/halt-{set}/web/0"), "two").await;
    let resumed = format!("/resume-{set}/web");
    for worker in 0..2 {
        wait_for_version(cluster, &format!("{resumed}/{worker}"), "two").await;
    }
    let look = async || row(cluster, &resumed).await;
    wait_until("the end of the update", SOON, look, |now| now["waiting"].is_null()).await;

    let halted = row(cluster, &format!("/halt-{set}/web")).await;
    assert!(text_of(&halted, "waiting").starts_with("update halted"), "{halted:#}");
    wait_for_version(cluster, &format!("/halt-{set}/web/1"), "one").await;
}
