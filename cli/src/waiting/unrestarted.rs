//! Judges the changes of an apply that restart nothing. A tree stays whole even if such a change fails.

use std::time::Duration;

use anyhow::anyhow;
use pando_protocol::ids::Path;
use pando_protocol::message::{Changed, DifferenceKind, Freshness};
use tokio::time::{Instant, sleep};

use crate::connection::Connection;
use crate::exit::Failure;
use crate::output;

const POLL_EVERY: Duration = Duration::from_millis(200);

/// Waits until the nodes have installed the files with `reload = true` that this apply has changed.
pub async fn await_files(
    connection: &Connection,
    root: &Path,
    changed: &Changed,
    since: Instant,
    limit: Duration,
) -> Result<(), Failure> {
    if changed_in_place(changed, "files").next().is_none() {
        return Ok(());
    }
    loop {
        let mut rows = connection.usage(Some(root.clone()), Freshness::Stale).await?.value;
        rows.retain(|row| row.live.as_ref().is_some_and(|live| live.awaits_files));
        if rows.is_empty() {
            return Ok(());
        }
        if since.elapsed() >= limit {
            let paths = Vec::from_iter(rows.into_iter().map(|row| row.path));
            return Err(Failure::failed(anyhow!(
                "the spec is applied, but the new files are not installed for {}: the node keeps trying, and its log says why",
                output::first_paths(&paths)
            )));
        }
        sleep(POLL_EVERY).await;
    }
}

/// Fails if this apply has changed the readiness check of a child that now fails it. `failing` lists such children,
/// whatever the apply has changed.
pub fn ensure_new_checks_pass(changed: &Changed, mut failing: Vec<Path>) -> Result<(), Failure> {
    failing.retain(|child| changed_in_place(changed, "ready").any(|path| path.is_within(child)));
    if failing.is_empty() {
        return Ok(());
    }
    Err(Failure::failed(anyhow!(
        "the spec is applied, but its new readiness check fails for {}: correct the program or the check, and apply again",
        output::first_paths(&failing)
    )))
}

/// The members whose spec has a new value for this key, and which keep running.
fn changed_in_place<'c>(changed: &'c Changed, key: &'c str) -> impl Iterator<Item = &'c Path> {
    let differences = changed.differences.iter();
    differences
        .filter(move |one| one.what == DifferenceKind::Changed && one.keys.iter().any(|changed| changed == key))
        .map(|one| &one.path)
}
