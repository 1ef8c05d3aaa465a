//! Checks the limits of the spec keys for templates and tasks.

use super::{Check, Written};
use crate::types::ids::Path;
use crate::types::spec::on_demand::{MAX_PARAMETERS, MAX_SPAWNED, MAX_VALUE_BYTES, MIN_ABANDON_AFTER, Parameters};
use crate::types::spec::{ChildSpec, Pool, ProcessSpec, Restart, TreeSpec, Work};

impl Check {
    pub(super) fn template(
        &mut self,
        at: &Path,
        child: &ChildSpec,
        Pool {
            count,
            intensity,
            process,
        }: &Pool,
    ) {
        self.members += 1;
        let size_key = if process.on_every_node { "count" } else { "max_children" };
        self.count(at, "max_children", *count, 1..=MAX_SPAWNED);
        self.spawned = self.spawned.saturating_add(*count);
        if self.spawned > MAX_SPAWNED {
            let mut what =
                format!("the templates of a tree may have {MAX_SPAWNED} children together: use several trees");
            if process.on_every_node {
                what += &format!("; a child on every node counts as {count}");
            }
            self.refuse(at, size_key, what);
        }
        if process.on_every_node {
            self.every_node(at, child, process);
        }
        if child.significant {
            self.refuse(
                at,
                "significant",
                "a template cannot be significant, because it never ends by itself",
            );
        }
        if process.mailbox.is_some() {
            let kind = if process.on_every_node {
                "a child on every node"
            } else {
                "a template"
            };
            let count = if process.on_every_node {
                "a number in count"
            } else {
                "the key count"
            };
            self.refuse(
                at,
                "mailbox",
                format!("{kind} cannot have a mailbox: use a pool, with {count}"),
            );
        }
        if process.on_every_node {
            self.ports(at, process, Some(1));
        } else if process.port.is_some() {
            self.refuse(
                at,
                "port",
                "all children of this template would get the same port: remove this key",
            );
        } else if process.ports.iter().any(|port| port.number.is_some()) {
            self.refuse(
                at,
                "ports",
                "all children of this template would get the same port: use \"auto\"",
            );
        } else {
            self.ports(at, process, None);
        }
        if let Some(what) = process.parameters().and_then(mistake_in) {
            self.refuse(at, "parameters", what);
        }
        self.depth_of_workers(at, size_key);
        self.intensity(at, *intensity);
        self.process(at, process);
    }

    fn every_node(&mut self, at: &Path, child: &ChildSpec, process: &ProcessSpec) {
        if child.restart != Restart::Permanent && process.job.is_none() {
            self.refuse(
                at,
                "restart",
                "a child on every node is always restarted: remove this key",
            );
        }
        if let Some(above) = self.colocated_by.clone().or(self.grouped_by.clone()) {
            let what = format!(
                "the children of {above} stay or restart together, so they cannot be on every node: move this child out of it"
            );
            self.refuse(at, "count", what);
        }
        if process.parameters().is_some_and(|parameters| !parameters.is_empty()) {
            self.refuse(
                at,
                "parameters",
                "nobody spawns a child on every node, so it has no parameters: remove this key",
            );
        }
    }

    pub(super) fn misplaced_parameters(&mut self, at: &Path, child: &ChildSpec) {
        if let Work::Process(process) | Work::Pool(Pool { process, .. }) = &child.work
            && process.on_every_node
            && child.template().is_none()
        {
            self.refuse(at, "count", "only the process of a template can run on every node");
        }
        if matches!(&child.work, Work::Process(process) if process.parameters().is_some()) {
            self.refuse(
                at,
                "parameters",
                "only a template has parameters: add max_children, or remove this key",
            );
        }
    }

    pub(super) fn task(&mut self, tree: &TreeSpec) {
        let Some(time) = tree.abandon_after() else { return };
        let root = Path::root(&tree.name);
        self.time(&root, "abandon_after", time);
        if time < MIN_ABANDON_AFTER {
            let time = Written(time);
            let least = Written(MIN_ABANDON_AFTER);
            self.refuse(
                &root,
                "abandon_after",
                format!("a task cannot be abandoned after {time}: allow at least {least}"),
            );
        }
    }
}

fn mistake_in(parameters: &Parameters) -> Option<String> {
    let is_name = |name: &str| {
        !name.is_empty()
            && name
                .bytes()
                .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'))
    };
    let texts = || parameters.keys().chain(parameters.values().flatten());
    if parameters.len() > MAX_PARAMETERS || texts().map(String::len).sum::<usize>() > MAX_VALUE_BYTES {
        Some(format!(
            "a template may have at most {MAX_PARAMETERS} parameters, with {MAX_VALUE_BYTES} bytes together"
        ))
    } else if let Some(name) = parameters.keys().find(|name| !is_name(name)) {
        Some(format!("{name:?} is not the name of a parameter: use a-z, 0-9 and _"))
    } else {
        texts()
            .any(|text| text.contains('\0'))
            .then(|| "a default cannot contain a NUL character".into())
    }
}
