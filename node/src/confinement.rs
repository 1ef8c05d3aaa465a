//! Finds out at the start of a node what it must hide from its children, and whether it can. See `docs/confinement.md`.
#![expect(clippy::disallowed_methods, reason = "at the start of a node, before any lease")]

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use pando_client::identity::KEY_FILE;
use pando_node_guard::{hiding, procfs};
use pando_node_runner::children::Confining;
use pando_protocol::child::{DEV_CONFINES_VARIABLE, DEV_VARIABLE};
use pando_protocol::spec::NodeConfinement;

use crate::config::Config;

/// Inspects the kernel and the node's folders, and logs the result.
pub fn prepare(config: &Config) -> Confining {
    let resolved = |path: &Path| path.canonicalize().ok();
    let key = resolved(&config.identity.join(KEY_FILE));
    let own = [&config.data, &config.identity].into_iter().chain(&config.hidden);
    let mut hidden = BTreeSet::from_iter(own.filter_map(|folder| resolved(folder)).chain(key.clone()));
    // A link in the data folder may lead to another disk.
    let entries = fs::read_dir(&config.data).into_iter().flatten().flatten();
    hidden.extend(entries.filter_map(|entry| resolved(&entry.path())));
    let mounts = fs::read("/proc/self/mountinfo").unwrap_or_default();
    hidden.extend(Vec::from_iter(
        hidden.iter().flat_map(|path| procfs::other_mounts_of(&mounts, path)),
    ));
    let (hidden, visible): (Vec<_>, Vec<_>) = hidden.into_iter().partition(|path| can_hide(path));
    let hidden = outermost(hidden);
    let mut report = NodeConfinement {
        problem: hiding::check_kernel().err(),
        exposed: describe_visible(&visible, key.as_deref()),
        only_if_required: is_set(DEV_VARIABLE) && !is_set(DEV_CONFINES_VARIABLE),
        ..NodeConfinement::default()
    };
    report.child_user.clone_from(&config.child_user);
    match (&report.problem, &report.exposed) {
        (Some(why), _) => tracing::info!(why, "this node cannot confine children"),
        (None, Some(what)) => tracing::warn!("this node can confine children, but {what}"),
        (None, None) => tracing::info!(?hidden, "this node can confine children"),
    }
    Confining { report, hidden }
}

/// Nothing in `/etc` can be hidden. Children could then no longer read a file there that is replaced, as
/// `/etc/resolv.conf` often is.
pub fn can_hide(path: &Path) -> bool {
    !path.starts_with("/etc") && path != Path::new("/")
}

fn is_set(variable: &str) -> bool {
    std::env::var_os(variable).is_some()
}

/// Leaves out the paths that lie in another one. They must be sorted.
fn outermost(mut paths: Vec<PathBuf>) -> Vec<PathBuf> {
    paths.dedup_by(|later, earlier| later.starts_with(earlier));
    paths
}

fn describe_visible(visible: &[PathBuf], key: Option<&Path>) -> Option<String> {
    const WHY: &str = "is not hidden, because Pando hides nothing in /etc";
    Some(match key.filter(|key| !can_hide(key)) {
        Some(key) if key.parent() == Some(Path::new("/etc/pando/identity")) => format!(
            "its key {WHY}: run `sudo mv -T /etc/pando/identity /var/lib/pando/identity && sudo ln -s \
             /var/lib/pando/identity /etc/pando/` on that machine, and restart the node"
        ),
        Some(key) => format!("its key {} {WHY}: move its folder, and restart the node", key.display()),
        None => format!("{} {WHY}: move it, and restart the node", visible.first()?.display()),
    })
}
