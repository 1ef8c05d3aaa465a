//! Stores the record of the node on which a child stays. `placement/homes.rs` and `nodes/homes.rs` have the rules.

use pando_protocol::added;
use pando_protocol::ids::{Incarnation, NodeName, SessionId};
use pando_protocol::spec::FolderMarker;
use serde::{Deserialize, Serialize};

use super::{Process, ProcessPhase, Stage};

/// The only node on which a child may run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Home {
    /// The node.
    pub node: NodeName,
    /// Why the child stays there.
    pub tie: Tie,
}

/// Why a child stays on its node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Tie {
    /// The child has `place.stay`.
    Folder(HomeFolder),
    /// The node is restarted for an upgrade. The child waits until it can run under a newer session than this one.
    Upgrade(SessionId),
}

/// What the cluster knows about the folder of a child with `place.stay`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HomeFolder {
    /// The number in the folder's marker.
    pub marker: u64,
    /// The first run that has started with this marker. All later runs must find it.
    pub marked_by: Option<Incarnation>,
    /// Whether placement has chosen the node for the current run. If that never starts, it may choose again.
    pub is_tentative: bool,
    /// What the node has found instead of the marker.
    pub mismatch: Option<String>,
    /// Whether the child has returned to a marker. If its first run does not find that, the folder gets a new one.
    #[serde(default, with = "added::ReturnedChild")]
    pub has_returned: bool,
}

impl Process {
    /// The only node that may run the process, because the process stays there or its spec names it.
    pub fn only_node(&self) -> Option<&NodeName> {
        self.home
            .as_ref()
            .map(|home| &home.node)
            .or(self.spec.place.node.as_ref())
    }

    /// Whether both the home of the process and its `place.node` allow this node.
    pub fn may_run_on(&self, node: &NodeName) -> bool {
        self.only_node()
            .into_iter()
            .chain(&self.spec.place.node)
            .all(|only| only == node)
    }

    /// The record of the folder, if the process stays with one.
    pub fn home_folder(&self) -> Option<&HomeFolder> {
        if let Tie::Folder(folder) = &self.home.as_ref()?.tie {
            Some(folder)
        } else {
            None
        }
    }

    /// The same with the node of the folder.
    pub(crate) fn folder_on_node(&self) -> Option<(&NodeName, &HomeFolder)> {
        self.only_node().zip(self.home_folder())
    }

    pub(crate) fn home_folder_mut(&mut self) -> Option<&mut HomeFolder> {
        if let Tie::Folder(folder) = &mut self.home.as_mut()?.tie {
            Some(folder)
        } else {
            None
        }
    }

    /// What the node must do with the marker before it starts the current run.
    pub(crate) fn marker(&self) -> Option<FolderMarker> {
        let ProcessPhase::Assigned(run) = &self.phase else {
            return None;
        };
        if !self.spec.place.stay {
            return None;
        }
        let folder = self.home_folder()?;
        Some(match folder.marked_by {
            Some(first) if first != run.incarnation => FolderMarker::Expect(folder.marker),
            Some(_) | None if folder.has_returned => FolderMarker::Expect(folder.marker),
            Some(_) | None => FolderMarker::Write(folder.marker),
        })
    }

    /// Why the current run does not start, if its folder is the reason.
    pub fn wrong_folder(&self) -> Option<String> {
        let ProcessPhase::Assigned(run) = &self.phase else {
            return None;
        };
        if run.stage != Stage::Assigned {
            return None;
        }
        let mismatch = self.home_folder()?.mismatch.as_ref()?;
        Some(format!(
            "its folder on {} is not the one in which it ran before: {mismatch}",
            run.node
        ))
    }
}
