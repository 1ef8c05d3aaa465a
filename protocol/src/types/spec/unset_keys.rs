//! Lets the output of `pando spec` equal the stored spec, although it writes out the keys that this one does not set.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{CheckOptions, Pool, ProcessSpec, TreeSpec, UNSET_READY_WITHIN, WhenSpent, Work};
use crate::types::ids::Path;

impl TreeSpec {
    /// Whether this spec writes out a value that a stored one may express by leaving its key unset.
    pub fn writes_unset_values(&self) -> bool {
        let is_written = |process: &ProcessSpec| process.checks().ready.within == Some(UNSET_READY_WITHIN);
        self.when_spent_of_root() == Some(&WhenSpent::Escalate) || !self.workers_with(is_written).is_empty()
    }

    /// Unsets the `when_spent` of the root and the `ready.within` of workers, if `stored` means the same without them.
    /// A client does this before it compares, hashes or applies the spec.
    pub fn keep_unset_keys(&mut self, stored: &Self) {
        if stored.when_spent_of_root().is_none() && self.when_spent_of_root() == Some(&WhenSpent::Escalate) {
            self.policies.when_spent.remove(&Path::root(&self.name));
        }
        let unset = stored.workers_with(|process| process.ready_within().is_none());
        self.edit_work(&mut |path, work| {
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

    fn when_spent_of_root(&self) -> Option<&WhenSpent> {
        self.policies.when_spent.get(&Path::root(&self.name))
    }

    /// The processes and pools that have a mailbox and meet a condition.
    fn workers_with(&self, condition: impl Fn(&ProcessSpec) -> bool) -> BTreeSet<Path> {
        let mut found = BTreeSet::new();
        for (path, child) in self.children() {
            if let Work::Process(process) | Work::Pool(Pool { process, .. }) = &child.work
                && process.mailbox.is_some()
                && condition(process)
            {
                found.insert(path);
            }
        }
        found
    }
}
