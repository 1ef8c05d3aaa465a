//! Checks that `pando alert` in `/alerts-*` still knows the problem that it announced under release 0.10.

use pando_tests::cluster::SOON;
use pando_tests::wait::wait_until_blocking;
use serde_json::Value;

use super::super::archive::shown_rows;
use super::super::dev_cluster::DevCluster;
use super::servers::WebServer;

/// The problem of `broken` has ended while `webhook` was stopped. Only the state in `memory` remembers it.
pub fn assert_end_is_announced(cluster: &DevCluster<'_>, set: &str, web: &WebServer) {
    let tree = format!("/alerts-{set}");
    let calls = shown_rows(cluster.folder, "alerts.json");
    let opened = &calls.iter().find(|call| call["path"] == tree).unwrap()["call"];
    cluster.pando(&format!("start {tree}/webhook"));
    let about_broken = || {
        let bodies = web.bodies(&tree);
        let mut calls = bodies.iter().map(|body| serde_json::from_str::<Value>(body).unwrap());
        calls.find(|call| call["id"] == opened["id"])
    };
    let call = wait_until_blocking("a call about broken", SOON, about_broken, Option::is_some).unwrap();
    assert_eq!(call["state"], "ended");
    for key in ["kind", "subject", "since"] {
        assert_eq!(call[key], opened[key], "{call:#}");
    }
    cluster.pando(&format!("stop {tree}/webhook"));
}
