//! Decides whether a node can enforce a child's resource limits, run it as another user, confine it, and run its image.

use pando_protocol::spec::NodeAbilities;

use crate::state::cluster::Node;

impl Node {
    /// Whether the node has all of these abilities.
    pub fn can_enforce(&self, needed: NodeAbilities) -> bool {
        self.abilities().union(needed) == self.abilities()
    }

    /// Describes the first needed ability that the node lacks. The text continues a sentence that begins with the
    /// node's name.
    pub(crate) fn cannot_enforce(&self, needed: NodeAbilities) -> Option<String> {
        let own = self.abilities();
        let mut keys = needed.cgroup_keys();
        keys.retain(|key| !own.cgroup_keys().contains(key));
        if !keys.is_empty() {
            let why = self
                .enforces
                .as_ref()
                .and_then(|enforces| enforces.cgroup_problem.as_deref());
            Some(format!(
                "cannot limit {} ({})",
                keys.join(" and "),
                why.unwrap_or("it has not reported its limits")
            ))
        } else if needed.images && !own.images {
            Some("cannot run images (it needs root and runc: see its log)".into())
        } else if needed.user && !own.user {
            Some("cannot change the user or group (it does not run as root)".into())
        } else if needed.confine && !own.confine {
            let why = self
                .confinement_problem()
                .unwrap_or("it has not reported whether it can");
            Some(format!("cannot confine children ({why})"))
        } else {
            (needed.open_files > own.open_files).then(|| {
                format!(
                    "allows at most {} open_files (raise its LimitNOFILE or `ulimit -Hn`)",
                    own.open_files
                )
            })
        }
    }

    /// Why the node cannot confine children, if it has reported that.
    pub(crate) fn confinement_problem(&self) -> Option<&str> {
        self.enforces.as_ref()?.confinement.as_ref()?.problem.as_deref()
    }

    fn abilities(&self) -> NodeAbilities {
        self.enforces
            .as_ref()
            .map(|enforces| enforces.abilities)
            .unwrap_or_default()
    }
}
