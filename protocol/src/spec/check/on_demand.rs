//! The bounds of templates and tasks.

use super::{Check, Written};
use crate::ids::Path;
use crate::on_demand::{MAX_PARAMETERS, MAX_SPAWNED, MAX_VALUE_BYTES, MIN_ABANDON_AFTER, Parameters};
use crate::spec::{ChildSpec, Pool, TreeSpec, Work};

impl Check {
    pub(super) fn template(&mut self, at: &Path, child: &ChildSpec, Pool { count, intensity, process }: &Pool) {
        self.members += 1;
        self.count(at, "max_children", *count, 1..=MAX_SPAWNED);
        self.spawned = self.spawned.saturating_add(*count);
        if self.spawned > MAX_SPAWNED {
            let what = format!("the templates of a tree may have {MAX_SPAWNED} children together: use several trees");
            self.refuse(at, "max_children", what);
        }
        if child.significant {
            self.refuse(at, "significant", "a template cannot be significant, because it never ends by itself");
        }
        if process.mailbox.is_some() {
            self.refuse(at, "mailbox", "a template cannot have a mailbox: use a pool, with the key count");
        }
        if process.port.is_some() {
            self.refuse(at, "port", "all children of this template would get the same port: remove this key");
        } else if process.ports.iter().any(|port| port.number.is_some()) {
            self.refuse(at, "ports", "all children of this template would get the same port: use \"auto\"");
        } else {
            self.ports(at, process, None);
        }
        if let Some(what) = process.parameters().and_then(mistake_in) {
            self.refuse(at, "parameters", what);
        }
        self.depth_of_workers(at, "max_children");
        self.intensity(at, *intensity);
        self.process(at, process);
    }

    pub(super) fn stray_parameters(&mut self, at: &Path, child: &ChildSpec) {
        if matches!(&child.work, Work::Process(process) if process.parameters().is_some()) {
            self.refuse(at, "parameters", "only a template has parameters: add max_children, or remove this key");
        }
    }

    pub(super) fn task(&mut self, tree: &TreeSpec) {
        let Some(time) = tree.abandon_after() else { return };
        let root = Path::root(&tree.name);
        self.time(&root, "abandon_after", time);
        if time < MIN_ABANDON_AFTER {
            let (time, least) = (Written(time), Written(MIN_ABANDON_AFTER));
            self.refuse(
                &root,
                "abandon_after",
                format!("a task cannot be abandoned after {time}: allow at least {least}"),
            );
        }
    }
}

fn mistake_in(parameters: &Parameters) -> Option<String> {
    let is_name =
        |name: &str| !name.is_empty() && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'));
    let texts = || parameters.keys().chain(parameters.values().flatten());
    if parameters.len() > MAX_PARAMETERS || texts().map(String::len).sum::<usize>() > MAX_VALUE_BYTES {
        Some(format!("a template may have at most {MAX_PARAMETERS} parameters, with {MAX_VALUE_BYTES} bytes together"))
    } else if let Some(name) = parameters.keys().find(|name| !is_name(name)) {
        Some(format!("{name:?} is not the name of a parameter: use a-z, 0-9 and _"))
    } else {
        texts().any(|text| text.contains('\0')).then(|| "a default cannot contain a NUL character".into())
    }
}
