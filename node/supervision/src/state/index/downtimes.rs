//! Lists the members that are in a downtime, and their timers.

use std::time::Duration;

use imbl::{OrdMap, OrdSet};
use pando_protocol::ids::Path;

use crate::state::cluster::Downtime;
use crate::state::subtree::entries_within;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Downtimes {
    due: OrdMap<Path, Option<Duration>>,
    timers: OrdSet<(Duration, Path)>,
}

impl Downtimes {
    pub fn is_empty(&self) -> bool {
        self.due.is_empty()
    }

    /// The listed members at and below `top`.
    pub fn within(&self, top: &Path) -> Vec<Path> {
        entries_within(&self.due, top).map(|(path, _)| path.clone()).collect()
    }

    pub fn timers(&self) -> &OrdSet<(Duration, Path)> {
        &self.timers
    }

    pub(in crate::state) fn set(&mut self, path: &Path, downtime: Option<&Downtime>) {
        if let Some(Some(due)) = self.due.remove(path) {
            self.timers.remove(&(due, path.clone()));
        }
        if let Some(downtime) = downtime {
            self.due.insert(path.clone(), downtime.due);
            self.timers.extend(downtime.due.map(|due| (due, path.clone())));
        }
    }
}
