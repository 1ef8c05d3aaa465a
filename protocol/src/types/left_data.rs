//! Defines the data that a child with `place.stay` stops using because of a change. See `docs/data.md`.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::types::ids::{NodeName, Path};

/// The folder in a child's own folder that holds each volume under its path in the image.
pub const VOLUMES: &str = ".volumes";

/// Data that a change leaves behind on a node. It is displayed as a warning.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeftData {
    /// The child that has written the data.
    pub path: Path,
    /// The node that has the data.
    pub node: NodeName,
    /// Which data it is.
    pub what: LeftKind,
}

/// Which data a change leaves behind. A relative path begins in the child's own folder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeftKind {
    /// The child is removed, and leaves its own folder.
    Folder,
    /// The child loses `place.stay`, so it may move away from its folder.
    Untied,
    /// The child is added again or gets `place.stay` again, but its spec does not let it return to its folder.
    NoReturn,
    /// The child no longer works in this folder of the node.
    WorkingFolder(String),
    /// The child gets another working folder in its container.
    ContainerFolder,
    /// The container no longer sees this path of the node at the same place.
    Mount(String),
    /// The child gets another image or none, which may lack a volume of the old one.
    OtherImage,
    /// The container gets a mount, which may cover a volume.
    NewMount,
    /// The container no longer sees this path below [`VOLUMES`].
    Volume(String),
    /// The list is cut here, and lacks this many entries.
    More(u64),
    /// No process has the path of the folder any more, for example because `count` was added or removed.
    OtherPath,
    /// The child gets `place.stay`, and leaves its present folder for this node, which has earlier data.
    ReturnsTo(NodeName),
}

/// Asks a node which volumes of a child hold data that its next spec does not use. Paths are those in the container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeQuestion {
    /// The child.
    pub child: Path,
    /// The volumes of the next image. `None` counts all volumes as used unless a mount covers them.
    pub declared: Option<Vec<String>>,
    /// The targets of the next mounts.
    pub covered: Vec<String>,
    /// The volumes that the next spec mounts by their folder.
    pub mounted: Vec<String>,
}

impl VolumeQuestion {
    /// The question for a spec without mounts.
    pub fn new(child: Path, declared: Option<Vec<String>>) -> Self {
        Self {
            child,
            declared,
            covered: Vec::new(),
            mounted: Vec::new(),
        }
    }
}

impl LeftData {
    /// Describes data on a node.
    pub fn new(path: Path, node: NodeName, what: LeftKind) -> Self {
        Self { path, node, what }
    }

    fn location(&self, folder: &str) -> String {
        let Self { path, node, .. } = self;
        let folder = folder.escape_debug().to_string();
        if folder.is_empty() {
            format!("work{path} on {node}")
        } else if folder.starts_with('/') {
            format!("{folder} on {node}")
        } else {
            format!("work{path}/{folder} on {node}")
        }
    }
}

impl fmt::Display for LeftData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = &self.path;
        let own = self.location("");
        let volumes = self.location(VOLUMES);
        match &self.what {
            LeftKind::Folder => write!(
                f,
                "{path} leaves its data in {own}: only a child with the same path and place.stay returns to it"
            ),
            LeftKind::Untied => write!(
                f,
                "{path} loses place.stay, so it may start on another node without its data in {own}"
            ),
            LeftKind::NoReturn => write!(
                f,
                "{path} does not return to its data in {own}: for that it needs place.stay, and a place that allows \
                 this node, also for the children that are colocated with it"
            ),
            LeftKind::OtherPath => write!(
                f,
                "no child returns to the data in {own}, because no process has the path {path} now: adding or \
                 removing count changes the paths, so undo that or copy the data"
            ),
            LeftKind::ReturnsTo(earlier) => write!(
                f,
                "{path} goes to {earlier}, which has the data from an earlier place.stay, and leaves {own}: to use \
                 that folder instead, stop the child and run `pando rehome {path} --to {}`",
                self.node
            ),
            LeftKind::WorkingFolder(folder) => write!(
                f,
                "{path} stops using its working folder: what it wrote there stays in {}",
                self.location(folder)
            ),
            LeftKind::ContainerFolder => write!(
                f,
                "{path} gets another cwd: what it wrote in the old one stays in its mounts or in {own}"
            ),
            LeftKind::Mount(from) => write!(
                f,
                "{path} stops using a mount at its old place: what it wrote there stays in {}",
                self.location(from)
            ),
            LeftKind::OtherImage => write!(
                f,
                "{path} leaves its image: if it loses a volume by that, the data stays in {volumes}"
            ),
            LeftKind::NewMount => write!(
                f,
                "{path} gets a new mount: if that covers a volume, the data stays in {volumes}"
            ),
            LeftKind::Volume(volume) => write!(
                f,
                "{path} stops using its volume at {volume:?}: the data stays in {}",
                self.location(&format!("{VOLUMES}{volume}"))
            ),
            LeftKind::More(count) => write!(
                f,
                "the warnings about data from {path} on are left out ({count} more): `pando node disk` lists the folders"
            ),
        }
    }
}
