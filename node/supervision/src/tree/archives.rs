//! Distinguishes new archives and images from those applied before rules version 8, which keep their behavior.

use std::collections::BTreeSet;
use std::sync::Arc;

use pando_protocol::files::Checksum;
use pando_protocol::ids::TreeName;
use pando_protocol::package::PackageKind;
use pando_protocol::spec::{Pool, ProcessSpec, SupervisorSpec, TreeSpec, Work};

use crate::state::cluster::Cluster;
use crate::versions::MARK_NEW_ARCHIVES;

/// The archives in the kept specs of a tree that were accepted under older rules.
#[derive(Debug)]
pub struct OldArchives<'c>(BTreeSet<&'c [Checksum]>);

impl<'c> OldArchives<'c> {
    /// Collects those of one tree.
    pub fn of(cluster: &'c Cluster, tree: &TreeName) -> Self {
        let children = cluster
            .kept_specs()
            .filter(|spec| spec.name == *tree)
            .flat_map(|spec| spec.children_with_files());
        let old = children
            .map(|(_, process)| process)
            .filter(|process| !process.has_new_archives);
        Self(old.flat_map(archives).collect())
    }

    /// Sets [`ProcessSpec::has_new_archives`].
    pub fn mark(&self, process: &mut Arc<ProcessSpec>) {
        let has_new = archives(process).any(|pieces| !self.0.contains(pieces));
        if process.has_new_archives != has_new {
            Arc::make_mut(process).has_new_archives = has_new;
        }
    }

    fn mark_below(&self, supervisor: &mut SupervisorSpec) {
        for child in &mut supervisor.children {
            match &mut child.work {
                Work::Supervisor(below) => self.mark_below(below),
                Work::Process(process) | Work::Pool(Pool { process, .. }) => self.mark(process),
            }
        }
    }
}

/// A client's spec as the cluster stores it.
pub(crate) fn with_marked_archives(cluster: &Cluster, spec: &TreeSpec) -> TreeSpec {
    let mut marked = spec.clone();
    if cluster.follows(MARK_NEW_ARCHIVES)
        && spec
            .children_with_files()
            .iter()
            .any(|(_, process)| process.must_be_prepared())
    {
        OldArchives::of(cluster, &spec.name).mark_below(&mut marked.root);
    }
    marked
}

fn archives(process: &ProcessSpec) -> impl Iterator<Item = &[Checksum]> {
    process
        .all_packages()
        .filter(|package| package.kind != PackageKind::Files)
        .map(|package| &*package.pieces)
}
