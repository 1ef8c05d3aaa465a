//! Finds the lost node that keeps a child or its dependency down.

use std::cell::RefCell;
use std::collections::BTreeMap;

use pando_protocol::ids::{NodeName, Path};
use pando_supervision::Cluster;

/// The lost nodes for which the members of one state wait.
pub(super) struct LostNodes<'a> {
    cluster: &'a Cluster,
    /// Many children share a dependency, so each is searched only once.
    of_dependencies: RefCell<BTreeMap<Path, Option<&'a NodeName>>>,
}

impl<'a> LostNodes<'a> {
    pub fn of(cluster: &'a Cluster) -> Self {
        Self {
            cluster,
            of_dependencies: RefCell::default(),
        }
    }

    /// The node that is down, and that a member has last run on and now waits for.
    pub fn of_member(&self, path: &Path) -> Option<&'a NodeName> {
        let cluster = self.cluster;
        let last_node = |path: &Path| cluster.member(path)?.last_cause()?.innermost()?.node.as_ref();
        let is_down = |name: &&NodeName| {
            cluster
                .nodes
                .get(*name)
                .is_some_and(|node| node.current.is_none() && !node.sessions.values().any(|session| session.leaving))
        };
        if let Some(run) = cluster.run(path).filter(|run| cluster.is_unreachable(run)) {
            return Some(&run.node).filter(is_down);
        }
        cluster.pending_at(path)?.waits_for.as_ref()?;
        cluster.walk(path).iter().filter_map(last_node).find(is_down)
    }

    /// The node that keeps down the dependency for which this child waits, or a dependency of that one.
    pub fn of_dependent(&self, path: &Path) -> Option<&'a NodeName> {
        self.cluster.run(path).filter(|run| run.awaits_dependency())?;
        let needed = self.cluster.missing_dependency(path)?;
        if let Some(known) = self.of_dependencies.borrow().get(&needed) {
            return *known;
        }
        // The old and the new spec of an update may form a cycle, which ends at this entry.
        self.of_dependencies.borrow_mut().insert(needed.clone(), None);
        let members = self.cluster.walk(&needed);
        let node = members
            .iter()
            .find_map(|member| self.of_member(member).or_else(|| self.of_dependent(member)));
        self.of_dependencies.borrow_mut().insert(needed, node);
        node
    }
}
