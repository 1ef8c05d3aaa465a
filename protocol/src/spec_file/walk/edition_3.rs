//! Applies the defaults that edition 3 adds.
//! They depend on a member's place in the tree, so they follow the reading of all keys.

use std::sync::Arc;
use std::time::Duration;

use super::super::places::Places;
use crate::types::ids::Path;
use crate::types::spec::{
    MAX_TIME, OnDisconnect, ProcessSpec, Ready, Recover, RecoverPace, SupervisorSpec, TreePolicies, TreeSpec,
    UpdatePolicy, WhenSpent, Work,
};

/// A database may need this long for its recovery after a power cut.
const READY_WITHIN: Duration = Duration::from_secs(120);

/// Sets the keys that the file leaves out. `places` knows which keys it has.
pub(super) fn add_defaults(spec: &mut TreeSpec, places: &Places) {
    let root = Path::root(&spec.name);
    let policies = &mut spec.policies;
    policies
        .recover
        .entry(root.clone())
        .or_insert(Recover::After(RecoverPace::default()));
    let holds_by_default = !spec.root.strategy.is_group() && !places.is_written(&root, "when_spent");
    if holds_by_default {
        policies.when_spent.insert(root.clone(), WhenSpent::Hold);
    }
    let above = Above {
        holds_by_default,
        is_bound: false,
    };
    Defaults { policies, places }.add_below(&root, &mut spec.root, above);
}

struct Defaults<'a> {
    policies: &'a mut TreePolicies,
    places: &'a Places,
}

/// What the supervisors above a member mean for it.
#[derive(Clone, Copy)]
struct Above {
    /// Whether the root has `when_spent = "hold"` by default, and no written value covers the member.
    holds_by_default: bool,
    /// Whether the member restarts or moves together with others.
    is_bound: bool,
}

impl Defaults<'_> {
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
                Work::Process(process) => self.add_to_process(&path, Arc::make_mut(process), is_bound),
                Work::Pool(pool) => {
                    self.add_to_process(&path, Arc::make_mut(&mut pool.process), is_bound);
                    self.add_update(path, &pool.process);
                }
            }
        }
    }

    fn add_to_process(&self, at: &Path, process: &mut ProcessSpec, is_bound: bool) {
        let is_worker = process.mailbox.is_some();
        let may_outlive_lease = !is_worker && !is_bound;
        if process.place.stay && may_outlive_lease && !self.places.is_written(at, "on_disconnect") {
            process.on_disconnect = OnDisconnect::Keep;
        }
        if self.places.is_written(at, "ready.within") {
            return;
        }
        match &mut process.ready {
            Ready::Exec { within, .. } | Ready::Network { within, .. } | Ready::Notify { within } => {
                *within = READY_WITHIN;
            }
            Ready::Started if is_worker => {
                process.check_options.get_or_insert_default().ready.within = Some(READY_WITHIN);
            }
            Ready::Started => {}
        }
    }

    fn add_update(&mut self, pool: Path, process: &ProcessSpec) {
        let is_template = process.parameters().is_some() && !process.on_every_node;
        let is_decided = self.policies.update_of(&pool).is_some() || self.policies.turns_update_off(&pool);
        if is_template || is_decided || process.job.is_some() {
            return;
        }
        // The default must leave a worker the times that its own keys allow.
        let mut policy = UpdatePolicy::default();
        let mut needed = process
            .ready_within()
            .unwrap_or_default()
            .saturating_add(policy.healthy_for);
        if let Some(alive) = &process.alive {
            needed = needed.saturating_add(alive.every).saturating_add(alive.timeout);
        }
        policy.within = needed.clamp(policy.within, MAX_TIME);
        self.policies.update.insert(pool, policy);
    }
}
