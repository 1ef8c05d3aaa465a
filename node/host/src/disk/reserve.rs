//! Reserves bytes and inodes with files in `reserve/`, which are released if the disk fills up. All functions block.
#![expect(clippy::disallowed_methods, reason = "the callers run on threads that may block")]

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, fallocate};

use super::DiskSpace;

/// A reserve is released piece by piece, because whatever has filled the disk may take a released piece too.
const PIECES: u32 = 8;

/// What a reserve is for. A busy log thus cannot use up what the node needs to start again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reserve {
    /// The Raft log of a voter.
    Log,
    /// Small files, such as the record of sessions.
    Records,
}

impl Reserve {
    /// The name of the folder in the data folder.
    pub const FOLDER: &str = "reserve";

    /// Creates the missing pieces in this data folder, as far as they leave the margin free.
    pub fn fill(self, data: &Path) -> io::Result<()> {
        for piece in self
            .pieces(data)
            .filter(|piece| !piece.metadata().is_ok_and(|found| found.len() > 0))
        {
            let Some(space) = DiskSpace::of_folder(data) else { break };
            let bytes = match self {
                Self::Log => (space.size / 160).min(4 << 20),
                Self::Records => (space.size / 1_024).min(64 << 10),
            };
            if !space.after(bytes).has_margin(100) {
                break;
            }
            fs::create_dir_all(data.join(Self::FOLDER))?;
            fallocate(File::create(piece)?, FallocateFlags::empty(), 0, bytes)?;
        }
        Ok(())
    }

    /// Deletes one piece, and returns whether there was one.
    pub fn release(self, data: &Path) -> bool {
        self.pieces(data).any(|piece| fs::remove_file(piece).is_ok())
    }

    pub(super) fn pieces(self, data: &Path) -> impl Iterator<Item = PathBuf> {
        let name = if self == Self::Log { "log" } else { "records" };
        (0..PIECES).map(move |number| data.join(Self::FOLDER).join(format!("{name}-{number}")))
    }
}
