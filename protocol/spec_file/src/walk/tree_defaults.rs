//! Fills in the defaults that depend on a member's place in the tree, after all keys have been read.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::super::defaults;
use super::super::places::Places;
use pando_protocol::ids::Path;
use pando_protocol::spec::{
    Backoff, ProcessSpec, Ready, Recover, SupervisorSpec, TreePolicies, TreeSpec, WhenSpent, Work,
};

/// Sets the keys that the file leaves out. `places` knows which keys it has.
pub(super) fn add(spec: &mut TreeSpec, places: &Places) {
    let root = Path::root(&spec.name);
    let policies = &mut spec.policies;
    policies
        .recover
        .entry(root.clone())
        .or_insert(Recover::After(defaults::recovery()));
    let holds_by_default = !spec.root.strategy.is_group() && !places.is_written(&root, "when_spent");
    if holds_by_default {
        policies.when_spent.insert(root.clone(), WhenSpent::Hold);
    }
    let above = Above {
        holds_by_default,
        is_bound: false,
    };
    let mut tree = Tree {
        awaited: policies.after.values().flatten().cloned().collect(),
        policies,
        places,
    };
    tree.add_below(&root, &mut spec.root, above);
}

struct Tree<'a> {
    policies: &'a mut TreePolicies,
    places: &'a Places,
    /// The members that a child names in `after`.
    awaited: BTreeSet<Path>,
}

/// What the supervisors above a member mean for it.
#[derive(Clone, Copy)]
struct Above {
    /// Whether the root has `when_spent = "hold"` by default, and no written value covers the member.
    holds_by_default: bool,
    /// Whether the member restarts or moves together with others.
    is_bound: bool,
}

impl Tree<'_> {
    fn add_below(&mut self, at: &Path, supervisor: &mut SupervisorSpec, above: Above) {
        let is_bound = above.is_bound || supervisor.colocate || supervisor.strategy.is_group();
        for child in &mut supervisor.children {
            let path = at.child(&child.id);
            let holds_by_default = above.holds_by_default && !self.places.is_written(&path, "when_spent");
            if holds_by_default && at.depth() > 1 {
                self.policies.when_spent.insert(path.clone(), WhenSpent::Escalate);
            }
            match &mut child.work {
                Work::Supervisor(below) => self.add_below(
                    &path,
                    below,
                    Above {
                        holds_by_default,
                        is_bound,
                    },
                ),
                Work::Process(process) => {
                    let process = Arc::make_mut(process);
                    self.add_retries(&path, process);
                    self.add_to_process(&path, process, &mut child.backoff, is_bound);
                }
                Work::Pool(pool) => {
                    self.add_to_process(&path, Arc::make_mut(&mut pool.process), &mut child.backoff, is_bound);
                    self.add_update(path, &pool.process);
                }
            }
        }
    }

    fn add_retries(&self, at: &Path, process: &mut ProcessSpec) {
        if defaults::retries_forever(process, self.awaited.contains(at))
            && !self.places.is_written(at, "retries")
            && let Some(job) = &mut process.job
        {
            job.retries_forever = true;
        }
    }

    fn add_to_process(&self, at: &Path, process: &mut ProcessSpec, backoff: &mut Backoff, is_bound: bool) {
        let is_written = |key: &str| self.places.is_written(at, key);
        *backoff = defaults::backoff(process, *backoff, |key| is_written(&format!("backoff.{key}")));
        if !is_written("on_disconnect") {
            process.on_disconnect = defaults::on_disconnect(process, is_bound);
        }
        if process.mailbox.is_some() && process.ready == Ready::Started && !is_written("ready.within") {
            process.check_options.get_or_insert_default().ready.within = Some(defaults::READY_WITHIN);
        }
    }

    fn add_update(&mut self, pool: Path, process: &ProcessSpec) {
        if !self.policies.decides_update(&pool)
            && let Some(policy) = defaults::update_of_pool(process)
        {
            self.policies.update.insert(pool, policy);
        }
    }
}
