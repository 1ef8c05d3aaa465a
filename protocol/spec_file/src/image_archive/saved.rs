//! Finds the files in a saved image without unpacking it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind, Read, Seek};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use flate2::read::MultiGzDecoder;
use tar::EntryType;

use super::{Blob, BlobFile};
use pando_protocol::package::{ArchiveFormat, MAX_PACKAGE_BYTES, MAX_PACKAGE_FILES};

/// The files of a tar archive, by name.
#[derive(Default)]
pub(super) struct SavedFiles {
    files: BTreeMap<PathBuf, Blob>,
    /// `docker save` stores equal layers as links.
    links: BTreeMap<PathBuf, PathBuf>,
}

impl SavedFiles {
    /// It is `None` unless the file is a sound tar or tar.gz archive with at most 1 GiB of content.
    pub fn of(path: &Path) -> io::Result<Option<Self>> {
        let file = match File::open(path).and_then(ArchiveFormat::of)? {
            ArchiveFormat::Tar => Some(BlobFile::Named(path.into())),
            ArchiveFormat::Gzip => decompressed(path).map_err(|error| {
                io::Error::other(format!(
                    "cannot decompress it into a temporary file ({error}): set TMPDIR to a folder with enough room"
                ))
            })?,
            ArchiveFormat::Zstd | ArchiveFormat::Zip | ArchiveFormat::Xz => None,
        };
        Ok(file.as_ref().and_then(Self::list))
    }

    pub fn find(&self, name: &str) -> Option<Blob> {
        let name = straight(Path::new(name))?;
        self.files.get(self.links.get(&name).unwrap_or(&name)).cloned()
    }

    fn list(file: &BlobFile) -> Option<Self> {
        let opened = file.open().ok()?;
        let length = opened.metadata().ok()?.len();
        let mut archive = tar::Archive::new(opened);
        let mut saved = Self::default();
        // The names in an image are short. Without `raw`, the library would read a name of any length into memory.
        for (number, entry) in archive.entries_with_seek().ok()?.raw(true).enumerate() {
            let entry = entry.ok()?;
            let blob = Blob {
                file: file.clone(),
                offset: entry.raw_file_position(),
                bytes: entry.size(),
            };
            if number > MAX_PACKAGE_FILES || blob.offset.saturating_add(blob.bytes) > length {
                return None;
            }
            let name = straight(&entry.path().ok()?)?;
            let start_of_link = match entry.header().entry_type() {
                EntryType::Regular => {
                    saved.links.remove(&name);
                    saved.files.insert(name, blob);
                    continue;
                }
                EntryType::Symlink => name.parent()?,
                EntryType::Link => Path::new(""),
                _ => continue,
            };
            let target = straight(&start_of_link.join(entry.link_name().ok()??))?;
            saved.links.insert(name, target);
        }
        Some(saved)
    }
}

/// It is `None` if the stream is damaged or too long. A full disk is an error, because the pieces must not depend on it.
fn decompressed(path: &Path) -> io::Result<Option<BlobFile>> {
    const DAMAGED: [ErrorKind; 3] = [
        ErrorKind::InvalidInput,
        ErrorKind::InvalidData,
        ErrorKind::UnexpectedEof,
    ];
    let mut copy = tempfile::tempfile()?;
    let mut content = MultiGzDecoder::new(File::open(path)?).take(MAX_PACKAGE_BYTES + 1);
    match io::copy(&mut content, &mut copy) {
        Ok(..=MAX_PACKAGE_BYTES) => copy.rewind()?,
        Err(error) if !DAMAGED.contains(&error.kind()) => return Err(error),
        Ok(_) | Err(_) => return Ok(None),
    }
    Ok(Some(BlobFile::Temporary(Arc::new(copy))))
}

/// The path without `.` and `..`. It is `None` if the path leaves the archive.
fn straight(path: &Path) -> Option<PathBuf> {
    let mut parts = Vec::new();
    for part in path.components() {
        match part {
            Component::Normal(name) => parts.push(name),
            Component::CurDir => {}
            Component::ParentDir => _ = parts.pop()?,
            Component::RootDir | Component::Prefix(_) => return None,
        }
    }
    Some(parts.into_iter().collect())
}
