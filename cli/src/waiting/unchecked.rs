//! Says what a successful wait does not prove: that children without a real check work, and that clients reach a service.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pando_protocol::ids::Path;
use pando_protocol::message::{Freshness, Settled};
use pando_protocol::spec::{Pool, ProcessSpec, Ready, TreeSpec, Work};
use pando_protocol::view::{State, TreeRow};

use super::look_briefly;
use super::unrestarted::CheckResults;
use crate::connection::Connection;
use crate::{output, stderr};

/// A node that hangs delays the list of nodes, but must not delay a deploy.
const NODES_LIMIT: Duration = Duration::from_millis(200);
/// A check that has just changed has no status yet, so the nodes are asked this often, with this pause. Nodes before
/// release 0.10 never have one.
const STATUS_TRIES: u32 = 3;
const STATUS_PAUSE: Duration = Duration::from_millis(250);

/// Reads the spec from the cluster, and then works like [`note`].
pub async fn look_up(connection: &Connection, path: &Path, settled: &Settled) {
    if let Some(spec) = look_briefly(connection.spec(path.tree(), None, false, Freshness::Linearizable)).await {
        note(connection, &spec.value, path, settled).await;
    }
}

/// Names the children at and below `path` that have no readiness check or one that proves little, and the services that
/// a node cannot serve. Returns whether each HTTP check has passed last, if its status is known.
pub async fn note(connection: &Connection, spec: &TreeSpec, path: &Path, settled: &Settled) -> CheckResults {
    note_unserved(connection, spec, path).await;
    if settled.ready == 0 {
        return BTreeMap::new();
    }
    let awaited = awaited_children(spec, path);
    let results = note_statuses(connection, &awaited, path).await;
    // A job proves itself by its exit code, and a worker says when it is ready.
    let unchecked = awaited
        .into_iter()
        .filter(|(_, process)| process.ready == Ready::Started && process.job.is_none() && process.mailbox.is_none());
    let children = Vec::from_iter(unchecked.map(|(at, _)| at));
    if !children.is_empty() {
        stderr::eprint_message(format_args!(
            "pando: no readiness check for {}: without the key `ready`, a child counts as ready once it has started",
            output::first_paths(&children)
        ));
    }
    results
}

async fn note_unserved(connection: &Connection, spec: &TreeSpec, path: &Path) {
    let has_service = spec.children().iter().any(|(_, child)| match &child.work {
        Work::Process(process) | Work::Pool(Pool { process, .. }) => process.service.is_some(),
        Work::Supervisor(_) => false,
    });
    if !has_service {
        return;
    }
    let Ok(Ok(nodes)) = tokio::time::timeout(NODES_LIMIT, connection.nodes(Freshness::Stale)).await else {
        return;
    };
    let mut named = BTreeSet::new();
    for node in &nodes.value {
        for address in &node.unserved {
            if address.path.is_within(path) && named.insert(&address.path) {
                stderr::eprint_message(format_args!("pando: warning: {} {address}", node.name));
            }
        }
    }
}

/// Warns of each HTTP check whose last answer was no success. A framework may give such an answer before it runs any
/// code of the application. Returns whether each check accepts its answer.
async fn note_statuses(connection: &Connection, awaited: &[(Path, &ProcessSpec)], path: &Path) -> CheckResults {
    let has_http_check =
        |process: &ProcessSpec| matches!(&process.ready, Ready::Network { check, .. } if check.path.is_some());
    let checked = Vec::from_iter(awaited.iter().filter(|(_, process)| has_http_check(process)));
    if checked.is_empty() {
        return BTreeMap::new();
    }
    let mut statuses = BTreeMap::new();
    for tries in 1..=STATUS_TRIES {
        let Some(rows) = look_briefly(connection.usage(Some(path.clone()), Freshness::Stale)).await else {
            break;
        };
        let mut is_complete = true;
        for (at, _) in &checked {
            let is_copy = |row: &&TreeRow| row.path.is_within(at) && row.state == State::Running && row.pid.is_some();
            let copies = Vec::from_iter(rows.value.iter().filter(is_copy));
            // The highest status is the worst.
            match copies.iter().filter_map(|row| row.live.as_ref()?.ready_status).max() {
                Some(status) => _ = statuses.insert(at, status),
                None => is_complete &= copies.is_empty() || statuses.contains_key(at),
            }
        }
        if is_complete || tries == STATUS_TRIES {
            break;
        }
        tokio::time::sleep(STATUS_PAUSE).await;
    }
    let mut results = BTreeMap::new();
    for (at, process) in checked {
        let Some(status) = statuses.get(at).copied() else {
            continue;
        };
        if let Some(warning) = status_warning(process, status) {
            stderr::eprint_message(format_args!("pando: warning: the readiness check of {at} {warning}"));
        }
        let result = if passes(process, status) {
            Ok(())
        } else {
            Err(format!("got HTTP {status}"))
        };
        results.insert(at.clone(), result);
    }
    results
}

fn passes(process: &ProcessSpec, status: u16) -> bool {
    match status {
        200..400 => true,
        400..500 => process.checks().ready.accept_4xx,
        _ => false,
    }
}

/// Completes a sentence about the readiness check of this process, unless its status proves that the process works.
fn status_warning(process: &ProcessSpec, status: u16) -> Option<String> {
    let options = &process.checks().ready;
    if (200..300).contains(&status) {
        return None;
    }
    if !passes(process, status) {
        return Some(format!(
            "now fails with HTTP {status}, although the child got ready before: correct the program or the check"
        ));
    }
    let cure = if options.headers.is_empty() {
        "If the program checks its host name or redirects to HTTPS, set ready.headers and alive.headers to { Host = \
         \"NAME\", X-Forwarded-Proto = \"https\" }"
    } else {
        "Check that the program accepts the values in ready.headers"
    };
    Some(format!(
        "passes with HTTP {status}, so a broken version may pass too. {cure}. Otherwise, name a page that answers with \
         200 in both ready.http and alive.http"
    ))
}

/// The processes and pools that a wait for `path` has waited for.
pub(super) fn awaited_children<'s>(spec: &'s TreeSpec, path: &Path) -> Vec<(Path, &'s ProcessSpec)> {
    let mut found = Vec::new();
    for (at, child) in spec.children() {
        let (Work::Process(process) | Work::Pool(Pool { process, .. })) = &child.work else {
            continue;
        };
        if path.is_within(&at) || at.is_within(path) {
            found.push((at, &**process));
        }
    }
    found
}
