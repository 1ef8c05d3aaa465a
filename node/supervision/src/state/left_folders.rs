//! Stores the folders of children that are gone or have lost `place.stay`. `placement/left_folders.rs` has the rules.

use imbl::{OrdMap, OrdSet};
use pando_protocol::ids::{NodeName, Path};
use serde::{Deserialize, Serialize};

/// The cluster remembers as many folders as it can have members. Beyond that, it forgets first the folders that no
/// longer exist, and then the oldest.
const MAX_LEFT_FOLDERS: usize = 100_000;

/// The folders that children have left. A record ends once a staying child has run at its path again.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeftFolders {
    of: OrdMap<Path, LeftFolder>,
    /// The order in which records are forgotten.
    by_worth: OrdSet<(FolderFate, u64, Path)>,
}

/// The folder that a child with `place.stay` had when it lost that key, or when it or its node was removed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeftFolder {
    /// The node of the folder.
    pub node: NodeName,
    /// The number for the folder's marker.
    pub marker: u64,
    /// Whether a run has started with that marker.
    pub is_marked: bool,
    /// When the record was made, in milliseconds since the Unix epoch.
    pub since: u64,
    /// What has happened to the folder since.
    pub fate: FolderFate,
}

/// What has happened to a folder that a child has left.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum FolderFate {
    /// An admin has deleted the folder.
    Pruned,
    /// An admin has removed the node, which may still join again.
    NodeRemoved,
    /// The folder is still there, as far as the cluster knows.
    Kept,
}

impl LeftFolders {
    /// The records, by the path of their child.
    pub fn all(&self) -> &OrdMap<Path, LeftFolder> {
        &self.of
    }

    pub(crate) fn insert(&mut self, path: Path, folder: LeftFolder) {
        self.remove(&path);
        self.by_worth.insert((folder.fate, folder.since, path.clone()));
        self.of.insert(path, folder);
        if self.of.len() > MAX_LEFT_FOLDERS
            && let Some((_, _, least)) = self.by_worth.remove_min()
        {
            self.of.remove(&least);
        }
    }

    pub(crate) fn remove(&mut self, path: &Path) -> Option<LeftFolder> {
        let folder = self.of.remove(path)?;
        self.by_worth.remove(&(folder.fate, folder.since, path.clone()));
        Some(folder)
    }

    /// Adds the records of a backup. An own record of the same path is newer, so it stays.
    pub(crate) fn add_saved(&mut self, saved: &Self) {
        for (path, folder) in &saved.of {
            if !self.of.contains_key(path) {
                self.insert(path.clone(), folder.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pruned_folders_are_forgotten_first_and_then_the_oldest() {
        let path = |number: u64| format!("/t/{number}").parse::<Path>().unwrap();
        let mut left = LeftFolders::default();
        for since in 0..MAX_LEFT_FOLDERS as u64 + 2 {
            let fate = if since == 7 {
                FolderFate::Pruned
            } else {
                FolderFate::Kept
            };
            let folder = LeftFolder {
                node: "n1".parse().unwrap(),
                marker: 1,
                is_marked: true,
                since,
                fate,
            };
            left.insert(path(since), folder);
        }
        assert_eq!([left.of.len(), left.by_worth.len()], [MAX_LEFT_FOLDERS; 2]);
        assert_eq!(
            [0, 1, 7].map(|number| left.of.contains_key(&path(number))),
            [false, true, false]
        );
    }
}
