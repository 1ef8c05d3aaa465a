//! Checks that the children that release 0.10 stored in `/confine-*` are confined as before, and keep their homes.
//!
//! A confined child has its own home, and each of its runs appends a line to the file `runs` there.

use std::fs;
use std::path::Path;

use pando_tests::cluster::SOON;
use pando_tests::wait::wait_until_blocking;
use serde_json::Value;

use super::super::archive::shown_row;
use super::super::dev_cluster::DevCluster;
use super::super::fourth::homes::{home, restore_folder};
use super::members::{variable, wait_for_state};

pub async fn restore_folders(cluster: &DevCluster<'_>, set: &str) {
    for name in ["hidden", "usual", "open"] {
        restore_folder(cluster, &format!("/confine-{set}/{name}")).await;
    }
}

pub async fn assert_goes_on(cluster: &DevCluster<'_>, set: &str) {
    for name in ["hidden", "usual"] {
        let child = format!("/confine-{set}/{name}");
        let now = wait_for_state(cluster, &child, "running").await;
        let then = shown_row(cluster.folder, &child);
        let expected = format!("{child} {}\n{child} {}\n", then["incarnation"], now["incarnation"]);
        let file = home(cluster, &cluster.data, &child).join(".home/runs");
        let runs = || fs::read_to_string(&file).unwrap();
        wait_until_blocking(&expected, SOON, runs, |runs| *runs == expected);
        assert!(has_no_new_privileges(&now), "{child}");
    }
    assert_is_not_confined(cluster, &format!("/confine-{set}/open")).await;
}

/// Checks that a child with `place.stay` runs with the rights and the `HOME` of its node.
pub async fn assert_is_not_confined(cluster: &DevCluster<'_>, child: &str) {
    let now = wait_for_state(cluster, child, "running").await;
    let own = Path::new("/proc/self/status");
    assert_eq!(has_no_new_privileges(&now), says_no_new_privileges(own), "{child}");
    let home_of_node = std::env::var("HOME").ok();
    let look = || variable(&now, "HOME");
    wait_until_blocking(child, SOON, look, |found| *found == home_of_node);
    assert!(!home(cluster, &cluster.data, child).join(".home").exists(), "{child}");
}

/// Linux confines a process only if it has this flag.
fn has_no_new_privileges(row: &Value) -> bool {
    says_no_new_privileges(Path::new(&format!("/proc/{}/status", row["pid"])))
}

fn says_no_new_privileges(status: &Path) -> bool {
    fs::read_to_string(status).unwrap().contains("NoNewPrivs:\t1")
}
