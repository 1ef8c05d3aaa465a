//! Checks the key `mailbox.on_dead_letter`.

use std::collections::BTreeMap;

use super::Check;
use crate::types::spec::{Pool, TreeSpec, Work};

impl Check {
    /// A notice may go only to a mailbox that the worker could send to itself. A target in its own tree must exist.
    pub(super) fn notice_targets(&mut self, tree: &TreeSpec) {
        let mut workers = BTreeMap::new();
        for (path, child) in tree.children() {
            if let Work::Process(process) | Work::Pool(Pool { process, .. }) = &child.work
                && let Some(mailbox) = &process.mailbox
            {
                workers.insert(path, (process, mailbox));
            }
        }
        for (path, (process, mailbox)) in &workers {
            let Some(target) = &mailbox.on_dead_letter else {
                continue;
            };
            let is_own_tree = target.tree() == tree.name;
            let is_named = process.sends_to.iter().any(|named| target.is_within(named));
            let has_user = process.run_as.as_ref().is_some_and(|run_as| run_as.user.is_some());
            let what = if is_own_tree && !workers.contains_key(target) {
                format!("this tree has no mailbox {target}: name a child that has the key mailbox")
            } else if target.parent().is_none() {
                format!("{target} is a tree: name a child that has the key mailbox")
            } else if !is_named && !is_own_tree {
                format!("{target} is in another tree: add sends_to = [\"{target}\"] to this child")
            } else if !is_named && has_user {
                format!("a child with user may use only the mailboxes that it names: add sends_to = [\"{target}\"]")
            } else {
                continue;
            };
            self.refuse(path, "mailbox.on_dead_letter", what);
        }
    }
}
