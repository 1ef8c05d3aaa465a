//! Simulates the data of a child with `place.stay`. Each run checks what the earlier ones stored, and adds to it.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use pando_protocol::ids::Incarnation;
use pando_supervision::Cluster;
use pando_supervision::cluster::Run;

use crate::chances;
use crate::parts::STAYING;
use crate::surroundings::violate;

const FILE: &str = "rows";

/// What the child has written and synced.
#[derive(Debug, Default)]
pub struct StoredData {
    rows: String,
    folder: PathBuf,
    /// Whether the cluster has learned that the child has started.
    is_known: bool,
}

impl StoredData {
    /// Plays the start of the child in its working folder.
    pub fn open(&mut self, folder: &Path, incarnation: Incarnation) {
        let found = fs::read_to_string(folder.join(FILE)).unwrap_or_default();
        if !self.rows.is_empty() {
            chances::note("a child stays with its data");
        }
        if !found.starts_with(&self.rows) {
            let details = format!("{STAYING} has stored {:?}, but starts with {found:?}", self.rows);
            violate("a child stays with its data", details);
        }
        self.rows = format!("{found}{incarnation};");
        self.folder = folder.into();
        if let Err(error) = self.store(folder) {
            violate(
                "a child stays with its data",
                format!("{STAYING} cannot write into its folder: {error}"),
            );
        }
    }

    /// Like a database, the child syncs its file and its folder, but not the folders above.
    fn store(&self, folder: &Path) -> io::Result<()> {
        fs::write(folder.join(FILE), &self.rows)?;
        File::open(folder.join(FILE))?.sync_all()?;
        File::open(folder)?.sync_all()
    }

    /// Reads a state that is new.
    pub fn note(&mut self, cluster: &Cluster) {
        self.is_known = self.is_known || cluster.run(&STAYING.parse().expect("a path")).is_some_and(Run::serves);
    }

    /// If the child's own node is wiped before it has reported the first start, nobody can know of the data.
    pub fn note_wipe(&mut self, data_folder: &Path) {
        if !self.is_known && self.folder.starts_with(data_folder) {
            self.rows.clear();
        }
    }

    /// Expects only the data of the first run from now on, because an operator restores an old copy.
    pub fn roll_back(&mut self) {
        self.rows.truncate(self.rows.find(';').map_or(0, |end| end + 1));
    }
}
