//! Compares what is in a child's folder with what a spec sends. All functions block.
#![expect(clippy::disallowed_methods, reason = "on a thread of its own")]

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use pando_protocol::files::Checksum;

use super::folder::copy_hashing;
use super::listing::PackedFile;
use super::writer::FolderWriter;

/// The checksum of every folder.
pub(super) const FOLDER: Checksum = Checksum([0; 32]);
/// The checksum of something that no spec has sent, such as a pipe or an unreadable file.
const FOREIGN: Checksum = Checksum([1; 32]);
/// Stands for sent content whose checksum is not known. Nothing in a folder has it.
pub(super) const UNHASHED: Checksum = Checksum([2; 32]);
/// No spec can send a longer file, so a database that has grown beyond this is not read.
const LONGEST: u64 = 8 << 30;

/// What a spec wants at one path.
#[derive(Clone)]
pub(super) struct Sent {
    pub checksum: Checksum,
    pub mode: u32,
    pub from: Source,
}

/// What the node makes an entry from.
#[derive(Clone)]
pub(super) enum Source {
    Folder,
    /// The target of a link.
    Link(PathBuf),
    /// The node's copy of a file. That of a small file may still have to be fetched.
    File(PathBuf),
    Packed(PackedFile),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    File,
    Link,
    Folder,
}

impl Sent {
    pub fn folder(mode: u32) -> Self {
        Self {
            checksum: FOLDER,
            mode,
            from: Source::Folder,
        }
    }

    pub fn link(target: PathBuf) -> Self {
        Self {
            checksum: checksum_of_link(&target),
            mode: 0o777,
            from: Source::Link(target),
        }
    }

    pub fn kind(&self) -> Kind {
        match self.from {
            Source::Folder => Kind::Folder,
            Source::Link(_) => Kind::Link,
            Source::File(_) | Source::Packed(_) => Kind::File,
        }
    }
}

/// The checksum of the entry at `path`, if there is one.
pub(super) fn checksum_at(path: &Path, child: &mut FolderWriter) -> Option<Checksum> {
    let found = child.metadata(path)?;
    let checksum = if found.is_dir() {
        Some(FOLDER)
    } else if found.is_symlink() {
        child.target_of(path).map(|target| checksum_of_link(&target))
    } else if found.is_file() && found.len() <= LONGEST {
        child.read(path).and_then(checksum_of_file).ok()
    } else {
        None
    };
    Some(checksum.unwrap_or(FOREIGN))
}

pub(super) fn checksum_of_file(file: File) -> io::Result<Checksum> {
    copy_hashing(file.take(LONGEST + 1), &mut io::sink())
}

fn checksum_of_link(target: &Path) -> Checksum {
    Checksum::of(&[b"\0link\0", target.as_os_str().as_bytes()].concat())
}

/// Whether a file holds only zeros and bytes of the sent one, as a copy does that a power cut has torn.
pub(super) fn is_torn_copy(path: &Path, sent: &Sent, child: &mut FolderWriter) -> bool {
    if !child.metadata(path).is_some_and(|found| found.is_file()) {
        return false;
    }
    let Ok(copy) = child.read(path) else { return false };
    let source: Box<dyn Read> = match &sent.from {
        Source::File(path) if let Ok(file) = File::open(path) => Box::new(file),
        Source::File(_) => Box::new(io::empty()),
        Source::Packed(file) => Box::new(file.clone()),
        Source::Folder | Source::Link(_) => return false,
    };
    let mut source = BufReader::new(source).bytes();
    BufReader::new(copy).bytes().all(|byte| match (byte, source.next()) {
        (Ok(byte), Some(Ok(right))) => byte == right || byte == 0,
        _ => false,
    })
}
