//! The files that a state refers to.

use std::collections::BTreeSet;
use std::sync::Arc;

use pando_protocol::files::Checksum;

use crate::state::cluster::{Body, Cluster};

impl Cluster {
    /// The uploaded files that the voters must store: those of all specs in the history of each tree, and those of
    /// children that still have an older spec. This visits every member.
    pub fn sent_files(&self) -> BTreeSet<Checksum> {
        self.kept_specs().flat_map(|spec| spec.sent_files()).chain(self.files_in_use()).collect()
    }

    /// The uploaded files that current specs and members use, without those that only a revert needs. This visits every
    /// member.
    pub fn files_in_use(&self) -> BTreeSet<Checksum> {
        let mut files: BTreeSet<Checksum> = self.trees.values().flat_map(|spec| spec.sent_files()).collect();
        let mut previous = None;
        for member in self.members.values() {
            // The workers of a pool share one spec.
            if let Body::Process(process) = &member.body
                && previous.replace(&process.spec).is_none_or(|previous| !Arc::ptr_eq(previous, &process.spec))
            {
                files.extend(process.spec.sent_files());
            }
        }
        files
    }
}
