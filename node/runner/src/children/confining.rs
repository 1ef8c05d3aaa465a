//! Holds the settings with which this node confines its children. See `docs/confinement.md`.

use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use pando_protocol::spec::{NodeConfinement, ProcessSpec, RunAs};

/// How this node confines its children. The default hides nothing.
#[derive(Debug, Clone, Default)]
pub struct Confining {
    /// What the node reports to the cluster.
    pub report: NodeConfinement,
    /// The paths that the node hides. They are absolute, and contain no link.
    pub hidden: Vec<PathBuf>,
}

impl Confining {
    /// Whether the node acts on the key `confine` of this process.
    pub(super) fn applies_to(&self, spec: &ProcessSpec) -> bool {
        self.report.applies_to(spec)
    }

    /// The paths that the guard must hide from a process, as bytes.
    pub(super) fn hidden_from(&self, spec: &ProcessSpec) -> Vec<Vec<u8>> {
        if !self.applies_to(spec) || self.report.problem.is_some() {
            return Vec::new();
        }
        Vec::from_iter(self.hidden.iter().map(|path| path.as_os_str().as_bytes().to_vec()))
    }

    /// The user and the group of a process. `None` means those of the node.
    pub(super) fn account_of(&self, spec: &ProcessSpec) -> Option<RunAs> {
        let mut account = spec.run_as.as_deref().cloned().unwrap_or_default();
        if account.user.is_none() && self.applies_to(spec) {
            account.user.clone_from(&self.report.child_user);
        }
        (spec.run_as.is_some() || account.user.is_some()).then_some(account)
    }

    /// Fails if the process must not run here. The cluster may assign it before it knows what this node can do.
    pub(super) fn admit(&self, spec: &ProcessSpec) -> Result<(), String> {
        match &self.report.problem {
            Some(problem) if spec.needed_abilities().confine => Err(format!("this node cannot confine it ({problem})")),
            _ => Ok(()),
        }
    }
}
