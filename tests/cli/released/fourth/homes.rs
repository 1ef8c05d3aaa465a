//! Checks that the children with `place.stay` that release 0.8 stored in `/homes-*` start in their old folders.
//!
//! Each run appends a line to the file `rows` there.

use std::fs;
use std::path::{Path, PathBuf};

use pando_tests::cluster::SOON;
use pando_tests::wait::{wait_until, wait_until_blocking};
use serde_json::Value;

use super::super::archive::shown_row;
use super::super::dev_cluster::DevCluster;
use super::super::rows::text_of;
use super::super::third::working::row;
use super::SETS;

const MARKER: &str = ".pando-home";
const PUT_ASIDE: &str = "marker-put-aside";
/// The children with `place.stay` whose nodes still exist.
const STAYING: [&str; 4] = ["db/0", "db/1", "moved", "unmarked"];

/// Checks that the children of a restored backup wait for their folders, and moves those out of the archive.
pub async fn restore_folders(cluster: &DevCluster<'_>) {
    for set in SETS {
        for name in STAYING {
            restore_folder(cluster, &format!("/homes-{set}/{name}")).await;
        }
    }
}

/// Checks that a child of a restored backup waits for its folder, and moves that out of the archive.
pub async fn restore_folder(cluster: &DevCluster<'_>, child: &str) {
    assert_waits_for_marker(cluster, child).await;
    let new = home(cluster, &cluster.data, child);
    assert!(!new.join("rows").exists(), "{child} has run without its data");
    move_files(&home(cluster, &cluster.folder.path().join("data"), child), &new);
}

/// Moves the files of a working folder. The marker comes last, because it lets the child start.
pub fn move_files(old: &Path, new: &Path) {
    fs::create_dir_all(new).unwrap();
    let mut files: Vec<_> = fs::read_dir(old)
        .unwrap()
        .map(|file| file.unwrap().file_name())
        .collect();
    files.sort_by_key(|file| file == MARKER);
    for file in files {
        fs::rename(old.join(&file), new.join(&file)).unwrap();
    }
}

pub async fn assert_go_on(cluster: &DevCluster<'_>, set: &str) {
    let unmarked = format!("/homes-{set}/unmarked");
    assert_waits_for_marker(cluster, &unmarked).await;
    let folder = home(cluster, &cluster.data, &unmarked);
    assert_eq!(runs_in(&folder), 1);
    fs::rename(folder.join(PUT_ASIDE), folder.join(MARKER)).unwrap();
    for name in STAYING {
        let child = format!("/homes-{set}/{name}");
        let folder = home(cluster, &cluster.data, &child);
        wait_until_blocking(
            &format!("a run of {child} in its folder"),
            SOON,
            || runs_in(&folder),
            |runs| *runs > 1,
        );
    }
    assert_runs_on(cluster, &format!("/homes-{set}/named"), "n2").await;
}

async fn assert_waits_for_marker(cluster: &DevCluster<'_>, child: &str) {
    let names_marker = |row: &Value| row["waiting"].as_str().is_some_and(|reason| reason.contains(MARKER));
    let now = wait_until(child, SOON, async || row(cluster, child).await, names_marker).await;
    assert_eq!(now["node"], shown_row(cluster.folder, child)["node"], "{child}");
}

pub async fn assert_runs_on(cluster: &DevCluster<'_>, child: &str, node: &str) {
    let now = wait_until(
        child,
        SOON,
        async || row(cluster, child).await,
        |row| row["state"] == "running",
    )
    .await;
    assert_eq!(now["node"], node, "{child}");
}

/// The working folder of a child below this folder of `pando dev`, on the node that the release showed.
pub fn home(cluster: &DevCluster<'_>, data: &Path, child: &str) -> PathBuf {
    data.join(format!(
        "{}/data/work{child}",
        text_of(&shown_row(cluster.folder, child), "node")
    ))
}

pub fn runs_in(folder: &Path) -> usize {
    fs::read_to_string(folder.join("rows")).unwrap().lines().count()
}
