//! Lets the output of `pando spec` equal the stored spec, although it writes out the keys that this one does not set.

use std::collections::BTreeSet;
use std::sync::Arc;

use pando_protocol::ids::Path;
use pando_protocol::spec::{CheckOptions, Pool, TreeSpec, UNSET_READY_WITHIN, WhenSpent, Work};

use crate::state::cluster::Cluster;

/// Unsets the `when_spent` of the root and the `ready.within` of workers, if the stored spec means the same without them.
///
/// The leader does this before it proposes a spec, so it is no rule that a log replays.
pub fn keep_unset_keys(cluster: &Cluster, spec: &mut TreeSpec) {
    let Some(stored) = cluster.trees.get(&spec.name) else {
        return;
    };
    let root = Path::root(&spec.name);
    if !stored.policies.when_spent.contains_key(&root)
        && spec.policies.when_spent.get(&root) == Some(&WhenSpent::Escalate)
    {
        spec.policies.when_spent.remove(&root);
    }
    let mut unset = BTreeSet::new();
    for (path, child) in stored.children() {
        if let Work::Process(process) | Work::Pool(Pool { process, .. }) = &child.work
            && process.mailbox.is_some()
            && process.ready_within().is_none()
        {
            unset.insert(path);
        }
    }
    spec.edit_work(&mut |path, work| {
        if let Work::Process(process) | Work::Pool(Pool { process, .. }) = work
            && process.checks().ready.within == Some(UNSET_READY_WITHIN)
            && unset.contains(&path)
        {
            let mut options = process.checks().clone();
            options.ready.within = None;
            Arc::make_mut(process).check_options = (options != CheckOptions::default()).then(|| Box::new(options));
        }
    });
}
