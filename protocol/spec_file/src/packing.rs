//! Cuts a large file, or a tar archive of a folder, into pieces for upload.
//! Together, these pieces are a package. Only one piece is in memory at a time.
//!
//! The cuts in an archive depend on the names of the files and on offsets within each file. A change to one file
//! therefore changes only the pieces around it, and the other pieces need not be uploaded again. Each large layer of an
//! image has pieces of its own, so all images with that layer share them.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::PathBuf;

use bytes::Bytes;
use tar::{Builder, EntryType, Header};

use super::image_archive::ImageArchive;
use super::scan::{Entry, EntryKind, unreadable};
use pando_protocol::files::Checksum;
use pando_protocol::files::MAX_SENT_FILE;

/// The least size of a piece of a large upload, except for the last piece. Once a piece has this many bytes, it ends at
/// the next allowed place, such as before a large file in the archive.
const SHORTEST_PIECE: usize = MAX_SENT_FILE / 2;
/// A tar archive is uploaded in pieces. Inside a file of the archive, a piece may end at each multiple of this many
/// bytes, counted from the start of that file.
const BLOCK: u64 = 512 << 10;
/// A tar archive is uploaded in pieces, and a piece may end before about one in this many small files. A hash of the
/// file name picks these files, so the same ones are picked when other files change.
const FILES_BETWEEN_PLACES: u8 = 16;

/// A large file, folder, archive or image on the client's disk, which is uploaded in pieces.
#[derive(Debug, Clone)]
pub struct LocalPackage {
    /// The file or folder that the spec names.
    pub path: PathBuf,
    /// The checksum and the length of each piece.
    pub pieces: Vec<(Checksum, usize)>,
    pub(super) content: Content,
}

/// What the stream of a package is made of.
#[derive(Debug, Clone)]
pub(super) enum Content {
    /// The file is sent as it is.
    Verbatim,
    /// These entries are packed into a tar archive.
    Entries(Vec<Entry>),
    /// The parts of an image are packed into its canonical archive.
    Image(ImageArchive),
}

impl LocalPackage {
    /// Reads the files once, to learn the checksums.
    pub(super) fn new(path: PathBuf, content: Content) -> Result<Self, String> {
        let mut package = Self {
            path,
            pieces: Vec::new(),
            content,
        };
        let mut pieces = Vec::new();
        package.cut(&mut |piece| {
            pieces.push((Checksum::of(&piece), piece.len()));
            Ok(())
        })?;
        package.pieces = pieces;
        Ok(package)
    }

    /// Reads the files from the disk, and passes each piece for upload to `take`, until `take` returns false. This
    /// blocks the thread. It fails if a file has changed since the spec was read.
    pub fn read(&self, mut take: impl FnMut(Checksum, Bytes) -> bool) -> Result<(), String> {
        let mut expected = self.pieces.iter();
        let mut is_stopped = false;
        let read = self.cut(&mut |piece| {
            let checksum = Checksum::of(&piece);
            if expected.next().map(|(known, _)| *known) != Some(checksum) {
                return Err(io::Error::other(CHANGED));
            }
            is_stopped = !take(checksum, piece.into());
            if is_stopped {
                Err(io::ErrorKind::BrokenPipe.into())
            } else {
                Ok(())
            }
        });
        if is_stopped { Ok(()) } else { read }
    }

    /// The checksums of the pieces, by which a spec names the package.
    pub fn checksums(&self) -> Box<[Checksum]> {
        self.pieces.iter().map(|(piece, _)| *piece).collect()
    }

    pub(super) fn entries(&self) -> Option<&[Entry]> {
        match &self.content {
            Content::Entries(entries) => Some(entries),
            Content::Verbatim | Content::Image(_) => None,
        }
    }

    fn cut(&self, take: &mut dyn FnMut(Vec<u8>) -> io::Result<()>) -> Result<(), String> {
        let mut cutter = Cutter {
            piece: Vec::new(),
            take,
            has_failed: false,
        };
        let whole = |error| unreadable(&self.path, &error);
        match &self.content {
            Content::Image(image) => write_image(&mut cutter, image).map_err(whole)?,
            Content::Verbatim => {
                File::open(&self.path)
                    .and_then(|mut file| io::copy(&mut file, &mut cutter))
                    .map_err(whole)?;
            }
            Content::Entries(entries) => {
                let mut archive = Builder::new(&mut cutter);
                for entry in entries {
                    append(&mut archive, entry).map_err(|error| match archive.get_ref().has_failed {
                        true => whole(error),
                        false => unreadable(&entry.path, &error),
                    })?;
                }
                archive.finish().map_err(whole)?;
            }
        }
        cutter.end_piece().map_err(whole)
    }
}

const CHANGED: &str = "it has changed while it was sent: run the command again";

fn append(archive: &mut Builder<&mut Cutter<'_>>, Entry { path, name, mode, kind }: &Entry) -> io::Result<()> {
    let mut header = bare_header(*mode);
    let is_large = matches!(kind, EntryKind::File { bytes } if *bytes >= BLOCK);
    if is_large || Checksum::of(name.as_bytes()).0[0].is_multiple_of(FILES_BETWEEN_PLACES) {
        archive.get_mut().may_end_piece()?;
    }
    match kind {
        EntryKind::Folder { .. } => {
            header.set_entry_type(EntryType::Directory);
            archive.append_data(&mut header, name, io::empty())
        }
        EntryKind::Link { target } => {
            header.set_entry_type(EntryType::Symlink);
            archive.append_link(&mut header, name, target)
        }
        EntryKind::File { bytes } => {
            // Write only the tar header here. The content is copied in blocks below, so that an uploaded piece can end
            // between two blocks.
            header.set_size(*bytes);
            archive.append_data(&mut header, name, io::empty())?;
            let mut file = File::open(path)?;
            let cutter = archive.get_mut();
            let mut left = *bytes;
            while left > 0 {
                match io::copy(&mut (&mut file).take(left.min(BLOCK)), cutter)? {
                    0 => return Err(io::Error::other(CHANGED)),
                    copied => left -= copied,
                }
                if left > 0 {
                    cutter.may_end_piece()?;
                }
            }
            cutter.pad(*bytes)
        }
    }
}

fn write_image(cutter: &mut Cutter<'_>, image: &ImageArchive) -> io::Result<()> {
    for (name, blob) in image.layers.iter().chain(&image.configurations) {
        write_part(cutter, name, blob.bytes, blob.open()?)?;
    }
    let manifest = image.manifest.as_bytes();
    write_part(cutter, "manifest.json", manifest.len() as u64, manifest)?;
    // Two empty blocks end a tar archive.
    cutter.write_all(&[0; 1_024])
}

fn write_part(cutter: &mut Cutter<'_>, name: &str, bytes: u64, mut content: impl Read) -> io::Result<()> {
    let mut header = bare_header(0o644);
    header.set_path(name)?;
    header.set_size(bytes);
    header.set_cksum();
    cutter.write_all(header.as_bytes())?;
    let is_large = bytes >= BLOCK;
    if is_large {
        cutter.end_piece()?;
    }
    if io::copy(&mut content, cutter)? != bytes {
        return Err(io::Error::other(CHANGED));
    }
    if is_large {
        cutter.end_piece()?;
    }
    cutter.pad(bytes)
}

/// A header without a size, an owner or a time.
fn bare_header(mode: u32) -> Header {
    let mut header = Header::new_gnu();
    header.set_mode(mode);
    header.set_size(0);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    header
}

/// Collects a stream into pieces.
struct Cutter<'t> {
    piece: Vec<u8>,
    take: &'t mut dyn FnMut(Vec<u8>) -> io::Result<()>,
    /// Whether the callback `take`, which receives each finished piece of the upload, has returned an error. If so, it
    /// is not called again. The flag is needed because the tar builder still writes the end of the archive when it is
    /// dropped.
    has_failed: bool,
}

impl Cutter<'_> {
    /// Fills the last tar block of a file of this size.
    fn pad(&mut self, bytes: u64) -> io::Result<()> {
        self.write_all(&[0; 512][..(bytes.next_multiple_of(512) - bytes) as usize])
    }

    fn may_end_piece(&mut self) -> io::Result<()> {
        if self.piece.len() >= SHORTEST_PIECE {
            self.end_piece()
        } else {
            Ok(())
        }
    }

    fn end_piece(&mut self) -> io::Result<()> {
        if self.piece.is_empty() || self.has_failed {
            return Ok(());
        }
        (self.take)(std::mem::take(&mut self.piece)).inspect_err(|_| self.has_failed = true)
    }
}

impl Write for Cutter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.piece.len() == MAX_SENT_FILE {
            self.end_piece()?;
        }
        let length = bytes.len().min(MAX_SENT_FILE - self.piece.len());
        self.piece.extend_from_slice(&bytes[..length]);
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
