//! Decides where the entries of an image's layer go, and what they delete of lower layers. All functions block.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use crate::files::writer::{FolderWriter, below};

/// An entry with this prefix deletes the entry that the rest of its name refers to.
const WHITEOUT: &[u8] = b".wh.";
/// An entry with this name deletes everything that the lower layers have in its folder.
const OPAQUE: &[u8] = b".wh..wh..opq";
/// The most symbolic links in one path, as in Linux. More count as a loop.
const MAX_LINKS: usize = 40;

/// The layer that is being unpacked.
#[derive(Default)]
pub(super) struct Layer {
    /// Its paths so far, with the folders above them.
    written: BTreeSet<PathBuf>,
}

impl Layer {
    /// Returns the path to write an entry to. If the entry is a whiteout, this carries it out and returns `None`.
    pub fn place(&mut self, path: &Path, root: &mut FolderWriter) -> io::Result<Option<PathBuf>> {
        let path = resolve(path, root)?;
        let Some((folder, name)) = path.parent().zip(path.file_name()) else {
            return Ok(None);
        };
        let Some(deleted) = name.as_bytes().strip_prefix(WHITEOUT) else {
            self.written.extend(path.ancestors().map(Path::to_owned));
            return Ok(Some(path));
        };
        if name.as_bytes() == OPAQUE {
            self.delete_lower_in(folder, root)?;
        } else if let Some(deleted) = below(OsStr::from_bytes(deleted).as_ref())?.file_name() {
            self.delete_lower(&folder.join(deleted), root)?;
        }
        Ok(None)
    }

    /// Deletes what lower layers have at and below a path. A whiteout may come after entries of its own layer.
    fn delete_lower(&self, path: &Path, root: &mut FolderWriter) -> io::Result<()> {
        match root.metadata(path) {
            Some(_) if !self.written.contains(path) => root.remove(path),
            Some(found) if found.is_dir() => self.delete_lower_in(path, root),
            _ => Ok(()),
        }
    }

    fn delete_lower_in(&self, folder: &Path, root: &mut FolderWriter) -> io::Result<()> {
        root.names_in(folder)?
            .iter()
            .try_for_each(|name| self.delete_lower(&folder.join(name), root))
    }
}

/// Follows the symbolic links in the folders of a path as the container would, so the result stays in the image.
pub(super) fn resolve(path: &Path, root: &mut FolderWriter) -> io::Result<PathBuf> {
    if root.has_folder_of(path) {
        return Ok(path.into());
    }
    let mut ahead: Vec<OsString> = path.iter().rev().map(Into::into).collect();
    let mut resolved = PathBuf::new();
    let mut links = 0;
    while let Some(part) = ahead.pop() {
        match part.as_bytes() {
            b"/" => resolved.clear(),
            b"." => {}
            b".." => _ = resolved.pop(),
            _ if ahead.is_empty() => resolved.push(part),
            _ => match root.target_of(&resolved.join(&part)) {
                Some(_) if links == MAX_LINKS => return Err(io::Error::other("its path has a loop of symbolic links")),
                Some(target) => {
                    links += 1;
                    ahead.extend(target.iter().rev().map(Into::into));
                }
                None => resolved.push(part),
            },
        }
    }
    below(&resolved)
}
