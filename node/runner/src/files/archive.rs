//! Unpacks tar and zip archives, and the layers of images. All functions block.
#![expect(clippy::disallowed_methods, reason = "on a thread of its own")]

use std::collections::BTreeSet;
use std::fs::{File, Permissions};
use std::io::{self, BufReader, Read, Seek};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use flate2::read::MultiGzDecoder;
use pando_protocol::package::ArchiveFormat;
use rustix::process::{Gid, Uid};
use ruzstd::decoding::StreamingDecoder;
use tar::EntryType;

use super::folder::SparingWriter;
use super::writer::{FolderWriter, below};

/// The largest unpacked size of an archive, so that a small archive cannot keep a node busy for hours.
const MAX_BYTES: u64 = 8 << 30;
/// The most entries in an archive.
const MAX_ENTRIES: u64 = 1_000_000;
/// The most bytes in the target of a link in a zip archive.
const MAX_TARGET: u64 = 4_096;
/// In an image layer, an entry with this prefix deletes the entry that the rest of its name refers to.
const WHITEOUT: &[u8] = b".wh.";
/// In an image layer, an entry with this name deletes everything that the lower layers have in its folder.
const OPAQUE: &[u8] = b".wh..wh..opq";

/// Unpacks archives into one folder. `MAX_BYTES` and `MAX_ENTRIES` limit the total of all these archives.
pub(super) struct Unpacker {
    writer: FolderWriter,
    /// Whether the archives are layers of a container image. Layers keep their owners and all permission bits, and can
    /// delete files of lower layers.
    has_layers: bool,
    /// The paths that the current layer has written.
    of_layer: BTreeSet<PathBuf>,
    bytes: u64,
    entries: u64,
}

impl Unpacker {
    pub fn new(folder: &Path, has_layers: bool) -> io::Result<Self> {
        Ok(Self { writer: FolderWriter::create(folder)?, has_layers, of_layer: BTreeSet::new(), bytes: 0, entries: 0 })
    }

    /// Unpacks an archive, whose format is detected from its first bytes.
    pub fn unpack(&mut self, mut file: File) -> io::Result<()> {
        file.rewind()?;
        let format = ArchiveFormat::of(&file)?;
        file.rewind()?;
        self.of_layer.clear();
        let file = BufReader::with_capacity(256 << 10, file);
        match format {
            ArchiveFormat::Gzip => self.tar(MultiGzDecoder::new(file)),
            ArchiveFormat::Zstd => self.tar(StreamingDecoder::new(file).map_err(io::Error::other)?),
            ArchiveFormat::Zip => self.zip(file),
            ArchiveFormat::Tar => self.tar(file),
        }
    }

    fn tar(&mut self, stream: impl Read) -> io::Result<()> {
        let mut archive = tar::Archive::new(stream);
        for entry in archive.entries()? {
            let mut entry = entry?;
            let name = entry.path()?.into_owned();
            self.tar_entry(&name, &mut entry).map_err(|error| in_entry(&name, &error))?;
        }
        // Read the rest, because the checksum of a compressed stream is at its end.
        io::copy(&mut archive.into_inner().take(1 << 20), &mut io::sink()).map(drop)
    }

    fn tar_entry(&mut self, name: &Path, entry: &mut tar::Entry<'_, impl Read>) -> io::Result<()> {
        let Some(path) = self.admit(name)? else { return Ok(()) };
        let header = entry.header().clone();
        let size = entry.size();
        let target = entry.link_name()?.unwrap_or_default().into_owned();
        let opened = match header.entry_type() {
            EntryType::Directory => Some(self.writer.folder(&path)?),
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => Some(self.file(&path, entry, size)?),
            EntryType::Symlink => self.writer.link(&path, &target).map(|()| None)?,
            EntryType::Link => return self.writer.hard_link(&path, &below(&target)?),
            EntryType::XGlobalHeader => return Ok(()),
            // Devices and pipes in a layer are skipped, because runc provides the devices.
            _ if self.has_layers => return Ok(()),
            _ => {
                return Err(io::Error::other(
                    "it is a pipe or a device, but only files, folders and links are unpacked",
                ));
            }
        };
        if self.has_layers {
            let id = |id: io::Result<u64>| id.ok().and_then(|id| u32::try_from(id).ok()).filter(|id| *id != u32::MAX);
            let uid = id(header.uid()).unwrap_or(0);
            let gid = id(header.gid()).unwrap_or(0);
            self.writer.set_owner(&path, Uid::from_raw(uid), Gid::from_raw(gid))?;
        }
        let Some(opened) = opened else { return Ok(()) };
        self.set_mode(&opened, header.mode()?, header.entry_type().is_dir())?;
        // The archives that `pando` creates have no modification times, so their files keep the time of unpacking.
        let seconds = header.mtime().ok().filter(|seconds| *seconds > 0 || self.has_layers);
        let time = seconds.and_then(|seconds| SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(seconds)));
        time.map_or(Ok(()), |time| opened.set_modified(time))
    }

    fn zip(&mut self, file: impl Read + Seek) -> io::Result<()> {
        let mut archive = zip::ZipArchive::new(file)?;
        for index in 0..archive.len() {
            let mut entry = archive.by_index(index)?;
            // Some Windows programs separate folders with backslashes.
            let name = String::from_utf8_lossy(entry.name_raw()).replace('\\', "/");
            let is_folder = name.ends_with('/');
            let is_link = entry.is_symlink();
            let size = entry.size();
            let mode =
                entry.unix_mode().filter(|mode| mode & 0o777 != 0).unwrap_or(if is_folder { 0o755 } else { 0o644 });
            let mut write = || {
                let Some(path) = self.admit(name.as_ref())? else { return Ok(()) };
                if is_link {
                    return self.writer.link(&path, io::read_to_string((&mut entry).take(MAX_TARGET))?.as_ref());
                }
                let opened = if is_folder { self.writer.folder(&path)? } else { self.file(&path, &mut entry, size)? };
                self.set_mode(&opened, mode, is_folder)
            };
            write().map_err(|error| in_entry(name.as_ref(), &error))?;
        }
        Ok(())
    }

    /// Checks an archive entry and returns the path to write it to. Returns `None` if there is nothing to write: for
    /// the archive's top folder, and for a whiteout (an entry of an image layer that deletes files of lower layers).
    /// This function carries out that deletion.
    fn admit(&mut self, name: &Path) -> io::Result<Option<PathBuf>> {
        self.entries += 1;
        if self.entries > MAX_ENTRIES {
            return Err(io::Error::other(format!("the archive has more than {MAX_ENTRIES} entries")));
        }
        let path = below(name)?;
        let Some((folder, last)) = path.parent().zip(path.file_name()) else { return Ok(None) };
        let deleted = match last.as_bytes() {
            _ if !self.has_layers => return Ok(Some(path)),
            OPAQUE => self.writer.names_in(folder)?,
            name if let Some(rest) = name.strip_prefix(WHITEOUT) => {
                vec![below(std::ffi::OsStr::from_bytes(rest).as_ref())?]
            }
            _ => {
                self.of_layer.extend(path.ancestors().map(Path::to_owned));
                return Ok(Some(path));
            }
        };
        let deleted = deleted.iter().filter(|name| name.file_name().is_some()).map(|name| folder.join(name));
        deleted
            .filter(|path| !self.of_layer.contains(path))
            .try_for_each(|path| self.writer.remove(&path))
            .map(|()| None)
    }

    fn file(&mut self, path: &Path, content: &mut impl Read, size: u64) -> io::Result<File> {
        self.bytes = self.bytes.saturating_add(size);
        if self.bytes > MAX_BYTES {
            return Err(io::Error::other(format!("the archive holds more than {} GiB", MAX_BYTES >> 30)));
        }
        let file = self.writer.file(path)?;
        let mut target = io::BufWriter::with_capacity(size.min(256 << 10) as usize, SparingWriter(&file));
        if io::copy(&mut content.take(size + 1), &mut target)? != size {
            return Err(io::Error::other("the archive is cut short or damaged"));
        }
        io::Write::flush(&mut target)?;
        drop(target);
        Ok(file)
    }

    /// Sets the permissions of an entry. Except in images, it adds the bits that let the node read the files and
    /// replace the content of folders.
    fn set_mode(&self, opened: &File, mode: u32, is_folder: bool) -> io::Result<()> {
        let mode = if self.has_layers { mode & 0o7777 } else { mode & 0o777 | if is_folder { 0o700 } else { 0o400 } };
        opened.set_permissions(Permissions::from_mode(mode))
    }
}

fn in_entry(name: &Path, error: &io::Error) -> io::Error {
    let name: String = name.to_string_lossy().chars().take(120).collect();
    io::Error::new(error.kind(), format!("its entry {name:?} is refused: {error}"))
}

#[cfg(test)]
mod tests;
