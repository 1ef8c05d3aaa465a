//! Lists the files in the package of a folder, so that children get them straight from its pieces. All functions block.
//!
//! Most pieces end between two entries. A *stretch* is a run of pieces from one such end to the next. The node stores the
//! entries of each stretch under the name of its first piece, so it reads only the stretches that a deploy has changed.
//! A stored stretch is only a cache. If it is lost or damaged, the node reads its pieces again.
#![expect(clippy::disallowed_methods, reason = "on a thread of its own")]

use std::fs::{self, File};
use std::io::{self, BufReader, Cursor, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crc32c::{Crc32cReader, Crc32cWriter, crc32c};
use pando_protocol::codec;
use pando_protocol::files::Checksum;
use serde::{Deserialize, Serialize};
use tar::{EntryType, Header};

use super::archive::{BLOCK, MAX_ENTRIES, usable_mode};
use super::content::{Kind, Sent, Source};
use super::folder::{COPY_BLOCK, FileFolder, copy_hashing};
use super::writer::is_below;

/// The most bytes in a stored stretch. A longer one is read from its pieces each time.
const MAX_STRETCH: usize = 64 << 20;
/// The most bytes that Linux allows in the target of a link. A package with a longer path or target is unpacked.
const MAX_PATH: u64 = 4_095;
/// The same for one part of a path.
const MAX_NAME: usize = 255;

/// The entries of a package, in the order of their paths. It is `None` if the package is not a plain tar archive such as
/// `pando` makes. Then it must be unpacked.
pub(super) fn list(data: &Path, mut pieces: &[Checksum]) -> io::Result<Option<Vec<(PathBuf, Sent)>>> {
    let stored = FileFolder::listings(data);
    let mut all = Vec::new();
    while let Some(&first) = pieces.first() {
        let mut stretch = Stretch::load(&stored, first).filter(|known| known.begins(pieces));
        if stretch.is_none() {
            stretch = PieceStream::new(data, pieces).stretch()?;
            stretch.iter().for_each(|new| _ = new.save(&stored, first));
        }
        let Some(stretch) = stretch else { break };
        pieces = &pieces[stretch.pieces.len()..];
        let has_end = stretch.has_end;
        all.extend(stretch.into_entries(data));
        if all.len() as u64 > MAX_ENTRIES {
            break;
        }
        if has_end {
            return Ok(is_tree(&all).then_some(all));
        }
    }
    Ok(None)
}

/// The path, the type, the mode and the content of an entry. For a link, the content is its target.
pub type ListedEntry = (PathBuf, EntryType, u32, Vec<u8>);

/// Lists a package and reads all its files. The fuzz target compares the result with that of the `tar` crate.
pub fn listed_entries(data: &Path, pieces: &[Checksum]) -> io::Result<Option<Vec<ListedEntry>>> {
    let read = |(path, sent): (PathBuf, Sent)| -> io::Result<ListedEntry> {
        let mut content = Vec::new();
        let kind = match &sent.from {
            Source::Folder => EntryType::Directory,
            Source::Link(target) => {
                content.extend_from_slice(target.as_os_str().as_encoded_bytes());
                EntryType::Symlink
            }
            Source::Packed(file) => file.copy_to(&mut content).map(|()| EntryType::Regular)?,
            Source::File(_) => unreachable!("a listed file lies in the pieces"),
        };
        Ok((path, kind, sent.mode, content))
    };
    let listed = list(data, pieces)?;
    listed.map(|all| all.into_iter().map(read).collect()).transpose()
}

/// Whether each entry comes once, in order, and after its folder.
fn is_tree(all: &[(PathBuf, Sent)]) -> bool {
    let mut previous = (Path::new(""), Kind::Folder);
    all.iter().all(|(path, sent)| {
        let (before, kind) = std::mem::replace(&mut previous, (path.as_path(), sent.kind()));
        let is_listed = |folder: &Path| before.starts_with(folder) && (kind == Kind::Folder || before != folder);
        before < path.as_path() && path.parent().is_some_and(is_listed)
    })
}

/// A file that lies in the pieces of a package. Each failure to read it has the kind [`io::ErrorKind::InvalidData`].
#[derive(Clone)]
pub(super) struct PackedFile {
    /// The path and the length of each piece of its stretch.
    pieces: Arc<[(PathBuf, u64)]>,
    place: Place,
}

impl PackedFile {
    pub fn length(&self) -> u64 {
        self.place.length
    }

    /// Fails if the file's pieces are missing or damaged.
    pub fn copy_to(&self, target: &mut impl Write) -> io::Result<()> {
        let capacity = self.length().clamp(1, COPY_BLOCK) as usize;
        let mut source = BufReader::with_capacity(capacity, Crc32cReader::new(self.clone()));
        if io::copy(&mut source, target)? == self.length() && source.get_ref().crc32c() == self.place.crc {
            Ok(())
        } else {
            Err(io::Error::new(io::ErrorKind::InvalidData, "its piece is damaged"))
        }
    }
}

impl Read for PackedFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.place.length == 0 {
            return Ok(0);
        }
        let mut offset = self.place.start;
        for (path, length) in self.pieces.iter() {
            if offset >= *length {
                offset -= length;
                continue;
            }
            let most = self.place.length.min(length - offset).min(buffer.len() as u64);
            let read = File::open(path)
                .and_then(|piece| piece.read_at(&mut buffer[..most as usize], offset))
                .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
            self.place.start += read as u64;
            self.place.length -= read as u64;
            return Ok(read);
        }
        Ok(0)
    }
}

/// This is a stored format. If it changes, give [`FileFolder::listings`] another name.
#[derive(Serialize, Deserialize)]
struct Stretch {
    /// The checksum and the length of each piece.
    pieces: Vec<(Checksum, u64)>,
    entries: Vec<(String, Listed)>,
    /// Whether the archive ends with this stretch.
    has_end: bool,
}

#[derive(Serialize, Deserialize)]
enum Listed {
    Folder {
        mode: u32,
    },
    Link {
        target: String,
    },
    File {
        mode: u32,
        checksum: Checksum,
        place: Place,
    },
}

/// Where the content of a file lies in its stretch.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Place {
    start: u64,
    length: u64,
    /// This finds damage on the disk in a fraction of the time that a checksum takes.
    crc: u32,
}

impl Stretch {
    fn load(stored: &FileFolder, first: Checksum) -> Option<Self> {
        let bytes = fs::read(stored.path_of(first)).ok()?;
        let (body, crc) = bytes.split_last_chunk()?;
        let is_whole = crc32c(body) == u32::from_le_bytes(*crc);
        let stretch: Self = is_whole.then(|| codec::decode::<_, MAX_STRETCH>(body).ok())??;
        let is_plain = stretch.entries.iter().all(|(name, _)| is_below(name.as_ref()));
        (is_plain && !stretch.pieces.is_empty()).then_some(stretch)
    }

    fn save(&self, stored: &FileFolder, first: Checksum) -> io::Result<()> {
        let mut bytes = codec::encode::<MAX_STRETCH>(self).map_err(io::Error::other)?;
        bytes.extend(crc32c(&bytes).to_le_bytes());
        stored.put_unsynced(first, &bytes)
    }

    /// Whether this is the first stretch in these remaining pieces of a package.
    fn begins(&self, pieces: &[Checksum]) -> bool {
        let own = Vec::from_iter(self.pieces.iter().map(|(piece, _)| *piece));
        pieces
            .strip_prefix(own.as_slice())
            .is_some_and(|rest| rest.is_empty() == self.has_end)
    }

    fn into_entries(self, data: &Path) -> impl Iterator<Item = (PathBuf, Sent)> {
        let located = |(piece, length)| (FileFolder::holding(data, piece).path_of(piece), length);
        let pieces: Arc<[_]> = self.pieces.into_iter().map(located).collect();
        self.entries.into_iter().map(move |(name, listed)| {
            let sent = match listed {
                Listed::Folder { mode } => Sent::folder(mode),
                Listed::Link { target } => Sent::link(target.into()),
                Listed::File { mode, checksum, place } => {
                    let pieces = pieces.clone();
                    let from = Source::Packed(PackedFile { pieces, place });
                    Sent { checksum, mode, from }
                }
            };
            (name.into(), sent)
        })
    }
}

/// The verified content of pieces, from the start of a stretch on. Its methods return `None` for all that `pando` does
/// not put into a package.
struct PieceStream<'p> {
    data: &'p Path,
    coming: &'p [Checksum],
    /// The checksum and the length of each piece that has been opened.
    opened: Vec<(Checksum, u64)>,
    piece: Cursor<Vec<u8>>,
    position: u64,
}

impl<'p> PieceStream<'p> {
    fn new(data: &'p Path, coming: &'p [Checksum]) -> Self {
        Self {
            data,
            coming,
            opened: Vec::new(),
            piece: Cursor::default(),
            position: 0,
        }
    }

    fn stretch(mut self) -> io::Result<Option<Stretch>> {
        let mut entries = Vec::new();
        let has_end = loop {
            let Some(header) = self.header()? else { return Ok(None) };
            if header.as_bytes() == &[0; BLOCK as usize] {
                // A second empty block is all that may follow.
                if self.next_bytes(BLOCK + 1)? != [0; BLOCK as usize] {
                    return Ok(None);
                }
                break true;
            }
            match self.entry(header)? {
                Some(entry) if (entries.len() as u64) < MAX_ENTRIES => entries.push(entry),
                _ => return Ok(None),
            }
            if self.is_between_pieces() {
                break false;
            }
        };
        Ok(Some(Stretch {
            pieces: self.opened,
            entries,
            has_end,
        }))
    }

    fn entry(&mut self, mut header: Header) -> io::Result<Option<(String, Listed)>> {
        let (mut name, mut target) = (None, None);
        let (mode, length) = loop {
            let Some((mode, length)) = mode_and_length(&header) else {
                return Ok(None);
            };
            let long_text = match header.entry_type() {
                EntryType::GNULongName => &mut name,
                EntryType::GNULongLink => &mut target,
                _ => break (mode, length),
            };
            if long_text.is_some() || length > MAX_PATH + 1 {
                return Ok(None);
            }
            let text = self.next_bytes(length)?;
            *long_text = Some(text.strip_suffix(b"\0").unwrap_or(&text).to_vec());
            self.skip_padding()?;
            let Some(next) = self.header()? else { return Ok(None) };
            header = next;
        };
        let name = plain_text(name.unwrap_or_else(|| header.path_bytes().into()));
        let target = target.or_else(|| header.link_name_bytes().map(Vec::from));
        let is_plain = |name: &String| is_below(name.as_ref()) && name.split('/').all(|part| part.len() <= MAX_NAME);
        let Some(name) = name.filter(is_plain) else {
            return Ok(None);
        };
        let listed = match (header.entry_type(), length) {
            (EntryType::Directory, 0) => Some(Listed::Folder {
                mode: usable_mode(mode, true),
            }),
            (EntryType::Symlink, 0) => target.and_then(plain_text).map(|target| Listed::Link { target }),
            (EntryType::Regular, _) => self.file(usable_mode(mode, false), length)?,
            _ => None,
        };
        Ok(listed.map(|listed| (name, listed)))
    }

    fn file(&mut self, mode: u32, length: u64) -> io::Result<Option<Listed>> {
        let start = self.position;
        let mut content = Crc32cWriter::new(io::sink());
        let checksum = copy_hashing(self.by_ref().take(length), &mut content)?;
        let is_whole = self.position - start == length;
        self.skip_padding()?;
        let crc = content.crc32c();
        let place = Place { start, length, crc };
        Ok(is_whole.then_some(Listed::File { mode, checksum, place }))
    }

    fn header(&mut self) -> io::Result<Option<Header>> {
        let block = self.next_bytes(BLOCK)?;
        Ok((block.len() as u64 == BLOCK).then(|| Header::from_byte_slice(&block).clone()))
    }

    fn skip_padding(&mut self) -> io::Result<()> {
        self.next_bytes(self.position.next_multiple_of(BLOCK) - self.position)
            .map(drop)
    }

    fn next_bytes(&mut self, most: u64) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(most as usize);
        self.by_ref().take(most).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    fn is_between_pieces(&self) -> bool {
        self.piece.position() == self.piece.get_ref().len() as u64
    }
}

impl Read for PieceStream<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.is_between_pieces()
            && let Some(&next) = self.coming.split_off_first()
        {
            let mut content = Vec::new();
            FileFolder::holding(self.data, next).copy_to(next, &mut content)?;
            self.opened.push((next, content.len() as u64));
            self.piece = Cursor::new(content);
        }
        let length = self.piece.read(buffer)?;
        self.position += length as u64;
        Ok(length)
    }
}

/// Accepts only a valid GNU header without a time.
fn mode_and_length(header: &Header) -> Option<(u32, u64)> {
    let mut resealed = header.clone();
    resealed.set_cksum();
    let is_plain =
        header.as_gnu().is_some() && header.cksum().ok() == resealed.cksum().ok() && header.mtime().ok()? == 0;
    header.mode().ok().zip(header.entry_size().ok()).filter(|_| is_plain)
}

fn plain_text(bytes: Vec<u8>) -> Option<String> {
    let is_plain = |text: &String| (1..=MAX_PATH).contains(&(text.len() as u64)) && !text.contains('\0');
    String::from_utf8(bytes).ok().filter(is_plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_stretch_with_a_name_outside_its_folder_is_not_used() {
        let data = tempfile::tempdir().unwrap();
        let (stored, first) = (FileFolder::listings(data.path()), Checksum([7; 32]));
        for (name, is_used) in [("a/b", true), ("../b", false), ("a/../../b", false), ("/b", false)] {
            let stretch = Stretch {
                pieces: vec![(first, 1_024)],
                entries: vec![(name.into(), Listed::Folder { mode: 0o755 })],
                has_end: true,
            };
            stretch.save(&stored, first).unwrap();
            assert_eq!(Stretch::load(&stored, first).is_some(), is_used, "{name}");
        }
    }
}
