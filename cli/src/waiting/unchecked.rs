//! Says what a successful wait does not prove: that children without a check work, and that clients reach a service.

use std::collections::BTreeSet;
use std::time::Duration;

use pando_protocol::ids::Path;
use pando_protocol::message::{Freshness, Settled};
use pando_protocol::spec::{Pool, Ready, TreeSpec, Work};

use super::look_briefly;
use crate::connection::Connection;
use crate::{output, stderr};

/// A node that hangs delays the list of nodes, but must not delay a deploy.
const NODES_LIMIT: Duration = Duration::from_millis(200);

/// Reads the spec from the cluster, and then works like [`note`].
pub async fn look_up(connection: &Connection, path: &Path, settled: &Settled) {
    if let Some(spec) = look_briefly(connection.spec(path.tree(), None, false, Freshness::Linearizable)).await {
        note(connection, &spec.value, path, settled).await;
    }
}

/// Names the children at and below `path` that have no readiness check, and the services that a node cannot serve.
pub async fn note(connection: &Connection, spec: &TreeSpec, path: &Path, settled: &Settled) {
    note_unserved(connection, spec, path).await;
    let children = without_check(spec, path);
    if children.is_empty() || settled.ready == 0 {
        return;
    }
    stderr::eprint_message(format_args!(
        "pando: no readiness check for {}: without the key `ready`, a child counts as ready once it has started",
        output::first_paths(&children)
    ));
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

fn without_check(spec: &TreeSpec, path: &Path) -> Vec<Path> {
    let mut found = Vec::new();
    for (at, child) in spec.children() {
        let (Work::Process(process) | Work::Pool(Pool { process, .. })) = &child.work else {
            continue;
        };
        let is_awaited = path.is_within(&at) || at.is_within(path);
        // A job proves itself by its exit code, and a worker says when it is ready.
        if is_awaited && process.ready == Ready::Started && process.job.is_none() && process.mailbox.is_none() {
            found.push(at);
        }
    }
    found
}
