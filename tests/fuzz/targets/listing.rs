//! Fuzzes the listing of a package that stays in its pieces, and the stretches that a node stores of it.

use std::fs;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

use pando_protocol::files::Checksum;
use tar::{Archive, EntryType};

use super::Parser;
use super::packing::{BLOCK, repaired_tar, tar};
use super::runner::files::listed_entries;
use super::scratch::Scratch;

pub const PARSERS: &[Parser] = &[
    Parser {
        name: "bytes",
        read: |input| listing(input, repaired_tar),
        seeds: |_, _| seeds(package),
    },
    Parser {
        name: "entries",
        read: |input| listing(input, package),
        seeds: |_, _| seeds(<[u8]>::to_vec),
    },
];

/// The size of a piece is a multiple of this, so that a piece may end within a header or between two entries.
const STEP: usize = BLOCK / 8;
const MOST_PIECES: usize = 32;
const STRETCHES: &str = "files/listings";

/// The path, the type, the mode and the content of an entry. For a link, the content is its target.
type Listed = (PathBuf, EntryType, u32, Vec<u8>);

/// A listed package has the entries that the `tar` crate reads, and none leads out of the folder. Stored stretches
/// change no result. The first byte gives the size of the pieces, and the next two choose what is damaged or left out.
fn listing(input: &[u8], pack: fn(&[u8]) -> Vec<u8>) -> bool {
    let Some((&[size, low, high], rest)) = input.split_first_chunk::<3>() else {
        return false;
    };
    let (archive, choice) = (pack(rest), usize::from(u16::from_le_bytes([low, high])));
    let scratch = Scratch::create();
    let data = scratch.folder.as_path();
    let mut pieces = store(data, &archive, size);

    let found = list(data, &pieces);
    if let Some(entries) = &found {
        assert_tree(entries);
        assert_eq!(*entries, read_by_library(&archive));
    }
    assert_eq!(list(data, &pieces), found, "the stored stretches differ");
    damage_stretches(data, choice);
    assert_eq!(list(data, &pieces), found, "a damaged stretch was used");

    if !pieces.is_empty() {
        pieces.remove(choice % pieces.len());
        let with_stretches = list(data, &pieces);
        _ = fs::remove_dir_all(data.join(STRETCHES));
        assert_eq!(
            list(data, &pieces),
            with_stretches,
            "a stretch of another package was used"
        );
    }
    found.is_some()
}

fn store(data: &Path, archive: &[u8], size: u8) -> Vec<Checksum> {
    let folder = data.join("files/stored");
    fs::create_dir_all(&folder).unwrap();
    let steps = (usize::from(size) + 1).max(archive.len().div_ceil(MOST_PIECES * STEP));
    let put = |piece: &[u8]| {
        let name = Checksum::of(piece);
        fs::write(folder.join(name.to_string()), piece).unwrap();
        name
    };
    archive.chunks(steps * STEP).map(put).collect()
}

fn list(data: &Path, pieces: &[Checksum]) -> Option<Vec<Listed>> {
    listed_entries(data, pieces).unwrap()
}

/// Each path comes once, and lies in a listed folder. So nothing is written through a link.
fn assert_tree(entries: &[Listed]) {
    assert!(entries.is_sorted_by(|one, next| one.0 < next.0));
    for (path, ..) in entries {
        assert!(
            path.components().all(|part| matches!(part, Component::Normal(_))),
            "{path:?}"
        );
        let folder = path.parent().unwrap();
        let is_folder = |entry: &Listed| entry.0 == folder && entry.1.is_dir();
        assert!(
            folder.as_os_str().is_empty() || entries.iter().any(is_folder),
            "{path:?}"
        );
    }
}

fn read_by_library(archive: &[u8]) -> Vec<Listed> {
    let (mut archive, mut all) = (Archive::new(archive), Vec::new());
    for entry in archive.entries().unwrap() {
        let mut entry = entry.unwrap();
        let (kind, mode) = (entry.header().entry_type(), entry.header().mode().unwrap() & 0o777);
        let mut content = Vec::new();
        entry.read_to_end(&mut content).unwrap();
        let mode = match kind {
            EntryType::Directory => mode | 0o700,
            EntryType::Symlink => {
                content.extend(entry.link_name().unwrap().unwrap().as_os_str().as_bytes());
                0o777
            }
            _ => mode | 0o400,
        };
        all.push((entry.path().unwrap().into_owned(), kind, mode, content));
    }
    all
}

/// Changes one bit of each stored stretch, or cuts it off there.
fn damage_stretches(data: &Path, choice: usize) {
    for file in fs::read_dir(data.join(STRETCHES)).into_iter().flatten() {
        let path = file.unwrap().path();
        let mut bytes = fs::read(&path).unwrap();
        let at = choice / 9 % bytes.len();
        match choice % 9 {
            8 => bytes.truncate(at),
            bit => bytes[at] ^= 1 << bit,
        }
        fs::write(path, bytes).unwrap();
    }
}

/// Packs the entries that [`Scratch::entries`] reads. As in a package of `pando`, they have no time.
fn package(text: &[u8]) -> Vec<u8> {
    let mut archive = tar(&Scratch::create().entries(text));
    for block in archive.chunks_mut(BLOCK) {
        if block[257..].starts_with(b"ustar") {
            block[136..147].fill(b'0');
        }
    }
    repaired_tar(&archive)
}

/// The last two lists must be refused.
fn seeds(convert: fn(&[u8]) -> Vec<u8>) -> Vec<Vec<u8>> {
    let long = "long".repeat(40);
    let lists = [
        "2 app bin/app|5 bin|0 bin/app code|0 bin/empty",
        &format!("5 {long}|0 {long}/file {}|2 {long}/link ../{long}", "text".repeat(200)),
        "0 a same|0 b same|2 up ..",
        "2 up ..|0 up/outside text",
        "5 ..|0 ../outside text",
    ];
    let mut all = Vec::new();
    for list in lists {
        for start in [[2_u8, 0, 0], [7, 8, 1], [255, 100, 0]] {
            all.push([start.to_vec(), convert(list.as_bytes())].concat());
        }
    }
    all
}
