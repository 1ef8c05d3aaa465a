//! Lists the files that a state refers to.

use std::collections::BTreeSet;
use std::sync::Arc;

use pando_protocol::disk::NamedContent;
use pando_protocol::files::Checksum;
use pando_protocol::package::Package;

use crate::state::cluster::{Body, Cluster};

impl Cluster {
    /// The uploaded files that the voters must store: those of all specs in the history of each tree, and those of
    /// children that still have an older spec. This visits every member.
    pub fn sent_files(&self) -> BTreeSet<Checksum> {
        self.kept_specs()
            .flat_map(|spec| spec.sent_files())
            .chain(self.files_in_use())
            .collect()
    }

    /// The content of all current and kept specs, whether it was uploaded or has a URL.
    pub fn named_content(&self) -> NamedContent {
        let mut named = NamedContent::default();
        let mut known = BTreeSet::new();
        for (_, process) in self.kept_specs().flat_map(|spec| spec.children_with_files()) {
            named.files.extend(process.files.iter().map(|file| file.checksum));
            for package in process
                .all_packages()
                .filter(|package| known.insert((package.kind as u8, &package.pieces)))
            {
                named.files.extend(package.pieces.iter().copied());
                named
                    .packages
                    .push(Package::new(String::new(), package.kind, package.pieces.clone()));
            }
        }
        named
    }

    /// The uploaded files that current specs and members use, without those that only a revert needs. This visits every
    /// member.
    pub fn files_in_use(&self) -> BTreeSet<Checksum> {
        let mut files: BTreeSet<Checksum> = self.trees.values().flat_map(|spec| spec.sent_files()).collect();
        let mut previous = None;
        for member in self.members.values() {
            // The workers of a pool share one spec.
            if let Body::Process(process) = &member.body
                && previous
                    .replace(&process.spec)
                    .is_none_or(|previous| !Arc::ptr_eq(previous, &process.spec))
            {
                files.extend(process.spec.sent_files());
            }
        }
        files
    }
}
