//! Judges the changes of an apply that restart nothing. A tree stays whole even if such a change fails.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::anyhow;
use pando_protocol::ids::{Incarnation, Path};
use pando_protocol::message::{Changed, DifferenceKind, Freshness};
use pando_protocol::spec::TreeSpec;
use pando_protocol::view::TreeRow;
use tokio::time::{Instant, sleep};

use super::unchecked::awaited_children;
use crate::connection::Connection;
use crate::exit::Failure;
use crate::{output, stderr};

const POLL_EVERY: Duration = Duration::from_millis(200);
/// A node that gives no answer is asked this often. One request reaches only some nodes of a large cluster, so the wait
/// cannot insist on an answer.
const TRIES: u32 = 3;

/// Waits until the nodes have installed the files with `reload = true`, also if an earlier apply has changed them.
pub async fn await_files(
    connection: &Connection,
    spec: &TreeSpec,
    since: Instant,
    limit: Duration,
) -> Result<(), Failure> {
    let root = Path::root(&spec.name);
    let mut children = awaited_children(spec, &root);
    children.retain(|(_, process)| !process.reloaded_files.is_empty());
    if children.is_empty() {
        return Ok(());
    }
    let mut answers = FileAnswers::default();
    let mut tries = 0;
    loop {
        tries += 1;
        let mut rows = connection.usage(Some(root.clone()), Freshness::Stale).await?.value;
        rows.retain(|row| row.pid.is_some() && children.iter().any(|(child, _)| row.path.is_within(child)));
        let (awaiting, unknown) = answers.judge(rows);
        let is_late = since.elapsed() >= limit;
        if awaiting.is_empty() && (unknown.is_empty() || tries >= TRIES || is_late) {
            if !unknown.is_empty() {
                stderr::eprint_message(format_args!(
                    "pando: warning: no node has confirmed the reloaded files of {}: check them there",
                    output::first_paths(&unknown)
                ));
            }
            return Ok(());
        }
        if is_late {
            return Err(Failure::failed(anyhow!(
                "the spec is applied, but the new files are not installed for {}: the node keeps trying, and its log says why",
                output::first_paths(&awaiting)
            )));
        }
        sleep(POLL_EVERY).await;
    }
}

/// Whether each run awaits files, by the last answer of its node. A slow node misses some requests.
#[derive(Default)]
struct FileAnswers(BTreeMap<Option<Incarnation>, bool>);

impl FileAnswers {
    /// Returns the children that await files, and those whose node has never answered.
    fn judge(&mut self, rows: Vec<TreeRow>) -> (Vec<Path>, Vec<Path>) {
        let mut awaiting = Vec::new();
        let mut unknown = Vec::new();
        for row in rows {
            if let Some(live) = &row.live {
                self.0.insert(row.incarnation, live.awaits_files);
            }
            match self.0.get(&row.incarnation) {
                Some(true) => awaiting.push(row.path),
                Some(false) => {}
                None => unknown.push(row.path),
            }
        }
        (awaiting, unknown)
    }
}

/// Fails if a child fails a readiness check that this apply has changed. An apply that changes nothing may repeat such
/// an apply, so it fails for any check. `passes` has the children whose check has got an HTTP status.
pub fn ensure_new_checks_pass(changed: &Changed, passes: &BTreeMap<Path, bool>) -> Result<(), Failure> {
    let mut untried = with_new_check(changed);
    let mut failing = Vec::new();
    for (child, has_passed) in passes {
        let is_new = untried.iter().any(|path| path.is_within(child));
        untried.retain(|path| !path.is_within(child));
        if !has_passed && (is_new || changed.differences.is_empty()) {
            failing.push(child.clone());
        }
    }
    if !untried.is_empty() {
        stderr::eprint_message(format_args!(
            "pando: this wait has no result of the new readiness check of {}, because that change restarts nothing",
            output::first_paths(&Vec::from_iter(untried))
        ));
    }
    if failing.is_empty() {
        return Ok(());
    }
    Err(Failure::failed(anyhow!(
        "the spec is applied, but its readiness check fails for {}: correct the program or the check, and apply again",
        output::first_paths(&failing)
    )))
}

/// The members that keep running with a changed readiness check.
fn with_new_check(changed: &Changed) -> BTreeSet<Path> {
    let differences = changed.differences.iter();
    differences
        .filter(|one| one.what == DifferenceKind::Changed && one.keys.iter().any(|key| key == "ready"))
        .map(|one| one.path.clone())
        .collect()
}
