//! Defines what the state keeps about spawned children and tasks.
//! The rules are in `tree/spawning.rs` and `tree/tasks.rs`.

use std::sync::Arc;
use std::time::Duration;

use imbl::{OrdMap, OrdSet};
use pando_protocol::ids::{ChildId, Path};
use pando_protocol::on_demand::{OnDemand, ParameterValues};
use pando_protocol::spec::{ChildSpec, ProcessSpec, SupervisorSpec};
use serde::{Deserialize, Serialize};

use crate::state::cluster::{Body, Cluster, Member};

/// The parameter values of the spawned children that have any. The children themselves share the spec of their
/// template.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpawnedValues {
    /// The values of each child.
    pub of: OrdMap<Path, Arc<ParameterValues>>,
    /// The memory that all values take together. Derived from `of`.
    pub bytes: u64,
}

impl SpawnedValues {
    /// The memory that the values of one child take.
    pub fn weight(values: &ParameterValues) -> u64 {
        const OF_MAP: usize = 600;
        const OF_ENTRY: usize = 64;
        (OF_MAP
            + values
                .iter()
                .map(|(name, value)| OF_ENTRY + name.len() + value.len())
                .sum::<usize>()) as u64
    }

    pub(crate) fn insert(&mut self, child: Path, values: Arc<ParameterValues>) {
        if !values.is_empty() {
            self.bytes += Self::weight(&values);
            self.of.insert(child, values);
        }
    }

    pub(crate) fn remove(&mut self, child: &Path) {
        self.bytes -= self.of.remove(child).map_or(0, |values| Self::weight(&values));
    }

    /// The spec that the runner of a child gets: the template's spec with the child's parameter values filled in.
    pub(crate) fn fill_in(&self, child: &Path, spec: &Arc<ProcessSpec>) -> Arc<ProcessSpec> {
        let mut spec = spec.clone();
        if let Some(values) = self.of.get(child)
            && let Some(OnDemand::Template(parameters)) = Arc::make_mut(&mut spec).on_demand.as_deref_mut()
        {
            for (name, value) in parameters {
                *value = values.get(name).cloned().or(value.take());
            }
        }
        spec
    }
}

/// The deadlines after which tasks count as abandoned. A task is identified by the root of its tree.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskDeadlines {
    /// The deadline of each task.
    pub of: OrdMap<Path, Duration>,
    /// Derived from `of`.
    timers: OrdSet<(Duration, Path)>,
}

impl TaskDeadlines {
    /// The deadline and the root path of each task, with the earliest deadline first.
    pub(crate) fn timers(&self) -> &OrdSet<(Duration, Path)> {
        &self.timers
    }

    pub(crate) fn set(&mut self, root: Path, deadline: Duration) {
        self.remove(&root);
        self.timers.insert((deadline, root.clone()));
        self.of.insert(root, deadline);
    }

    pub(crate) fn remove(&mut self, root: &Path) {
        if let Some(deadline) = self.of.remove(root) {
            self.timers.remove(&(deadline, root.clone()));
        }
    }
}

impl Member {
    /// Whether the member is a template, which is a supervisor whose children are spawned on demand.
    pub fn is_template(&self) -> bool {
        matches!(&self.body, Body::Supervisor(supervisor) if supervisor.max_children.is_some())
    }

    /// Whether the member is an extra worker (`update.extra`). A pool runs such workers to keep up its capacity while
    /// its regular workers are updated, restarted or moved.
    pub fn is_spare(&self) -> bool {
        self.process().is_some_and(|process| process.is_spare)
    }

    /// Whether the member was spawned from a template.
    pub fn is_spawned(&self) -> bool {
        matches!(&self.body, Body::Process(process) if process.spec.parameters().is_some())
    }
}

impl Cluster {
    /// The children of a template that are not being removed.
    pub(crate) fn spawned_below<'c>(&'c self, template: &'c Path) -> impl Iterator<Item = &'c ChildId> {
        let children = self
            .supervisor(template)
            .into_iter()
            .flat_map(|supervisor| supervisor.children.iter());
        children.filter(|id| self.member(&template.child(id)).is_some_and(|member| !member.removed))
    }

    /// Returns the supervisor spec for a pool, or for a template, whose children are spawned on demand. For a template,
    /// that spec lists the children that have been spawned so far.
    pub(crate) fn expanded(&self, path: &Path, child: &ChildSpec) -> Option<SupervisorSpec> {
        match child.template() {
            Some(_) => child.with_workers(self.spawned_below(path).cloned()),
            None => child.as_supervisor(),
        }
    }
}
