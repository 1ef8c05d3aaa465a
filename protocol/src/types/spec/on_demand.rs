//! The keys of templates and tasks. See `docs/on-demand.md`.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{ChildSpec, Pool, ProcessSpec, TreeSpec, Work};

/// The most that the `max_children` of one tree may add up to. A new spec visits all these children in one step.
pub const MAX_SPAWNED: u32 = 20_000;
/// The most nodes that get a child with `count = "every_node"`.
pub const MAX_EVERY_NODE: u32 = 2_000;
/// The most parameters of a template.
pub const MAX_PARAMETERS: usize = 32;
/// The most bytes in the names and values of a child's parameters. Every voter holds them in memory.
pub const MAX_VALUE_BYTES: usize = 4 << 10;
/// With less time than this, an election could end a task.
pub const MIN_ABANDON_AFTER: Duration = Duration::from_secs(5);

/// The parameters of a template with their defaults. A parameter without a default needs a value.
pub type Parameters = BTreeMap<String, Option<String>>;

/// How a process starts on request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum OnDemand {
    /// The process belongs to a [`Pool`] whose children are spawned by name. In the spec that a runner gets, the values
    /// of the child replace the defaults.
    Template(Parameters),
    /// The process is the only child of a tree that lives as long as a client renews it.
    Task {
        /// The tree is deleted after this time without a renewal.
        abandon_after: Duration,
    },
}

impl ProcessSpec {
    /// The parameters, if this is the process of a template.
    pub fn parameters(&self) -> Option<&Parameters> {
        if let OnDemand::Template(parameters) = self.on_demand.as_deref()? { Some(parameters) } else { None }
    }

    /// Whether the process is a task or a spawned child. Such children keep getting new names, so each run gets a
    /// folder that is deleted at its end.
    pub fn is_transitory(&self) -> bool {
        self.on_demand.is_some() && !self.on_every_node
    }

    /// How long this process outlives its client, if it is a task.
    pub fn abandon_after(&self) -> Option<Duration> {
        if let OnDemand::Task { abandon_after } = self.on_demand.as_deref()? { Some(*abandon_after) } else { None }
    }
}

impl ChildSpec {
    /// The pool, if this child is a template. Its `count` is then the key `max_children`.
    pub fn template(&self) -> Option<&Pool> {
        if let Work::Pool(pool) = &self.work { pool.process.parameters().map(|_| pool) } else { None }
    }
}

impl TreeSpec {
    /// How long this tree outlives its client, if it is the tree of a task.
    pub fn abandon_after(&self) -> Option<Duration> {
        match self.root.children.as_slice() {
            [ChildSpec { work: Work::Process(process), .. }] => process.abandon_after(),
            _ => None,
        }
    }
}
