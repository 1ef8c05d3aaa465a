//! Names the files that differ between two versions of a packed folder. The spec itself has only their checksums.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};

use pando_protocol::files::{Checksum, FileCall, FileReply};
use pando_protocol::ids::Path;
use pando_protocol::package::{Package, PackageKind};
use pando_protocol::safe_text;
use pando_protocol::spec::TreeSpec;
use pando_protocol::spec_file::SpecSources;

use crate::connection::Connection;

/// A version with more pieces is not compared, because both are held in memory. This allows for at least 32 MiB.
const MOST_PIECES: usize = 32;
/// Of further files, only the number is shown.
const FILES_SHOWN: usize = 10;

/// What the archive says about one file or link.
#[derive(PartialEq, Eq)]
struct PackedFile {
    mode: u32,
    link: Option<Vec<u8>>,
    content: Checksum,
}

/// The lines about the changed files of each child. A folder that cannot be compared gets none.
pub async fn changed(connection: &Connection, old: &TreeSpec, sources: &SpecSources) -> BTreeMap<Path, String> {
    let before = BTreeMap::from_iter(old.children_with_files());
    // All children of a tree often get the same folder.
    let mut compared = BTreeMap::new();
    let mut lines: BTreeMap<Path, String> = BTreeMap::new();
    for (path, process) in sources.bundle.spec.children_with_files() {
        for new in process.packages.iter().filter(|package| is_comparable(package)) {
            let mut earlier = before.get(&path).into_iter().flat_map(|process| &process.packages);
            let Some(old) = earlier.find(|old| old.to == new.to && is_comparable(old)) else {
                continue;
            };
            if old.pieces == new.pieces {
                continue;
            }
            let pair = (&old.pieces, &new.pieces);
            if let Entry::Vacant(place) = compared.entry(pair) {
                let text = compare(connection, old, new, sources).await;
                place.insert(text.unwrap_or_default());
            }
            lines.entry(path.clone()).or_default().push_str(&compared[&pair]);
        }
    }
    lines
}

fn is_comparable(package: &Package) -> bool {
    package.kind == PackageKind::Files && package.url.is_none() && package.pieces.len() <= MOST_PIECES
}

async fn compare(connection: &Connection, old: &Package, new: &Package, sources: &SpecSources) -> Option<String> {
    let local = sources.packages.iter().find(|one| one.checksums() == new.pieces)?;
    let mut pieces = BTreeMap::new();
    let read = local.read(|checksum, bytes| {
        pieces.insert(checksum, bytes);
        true
    });
    read.ok()?;
    for piece in &old.pieces {
        if pieces.contains_key(piece) {
            continue;
        }
        let FileReply::Content(bytes) = connection.file_call(FileCall::Fetch(*piece)).await.ok()? else {
            return None;
        };
        pieces.insert(*piece, bytes);
    }
    let files_of = |package: &Package| {
        let parts = Vec::from_iter(package.pieces.iter().map(|piece| &pieces[piece][..]));
        files_in(&parts.concat()).ok()
    };
    Some(describe(&files_of(old)?, &files_of(new)?))
}

fn files_in(archive: &[u8]) -> io::Result<BTreeMap<String, PackedFile>> {
    let mut files = BTreeMap::new();
    for entry in tar::Archive::new(archive).entries()? {
        let mut entry = entry?;
        if entry.header().entry_type().is_dir() {
            continue;
        }
        let mut content = Vec::new();
        entry.read_to_end(&mut content)?;
        let file = PackedFile {
            mode: entry.header().mode()?,
            link: entry.link_name_bytes().map(Vec::from),
            content: Checksum::of(&content),
        };
        files.insert(String::from_utf8_lossy(&entry.path_bytes()).into_owned(), file);
    }
    Ok(files)
}

fn describe(old: &BTreeMap<String, PackedFile>, new: &BTreeMap<String, PackedFile>) -> String {
    let mut names = BTreeSet::from_iter(old.keys().chain(new.keys()));
    names.retain(|name| old.get(*name) != new.get(*name));
    let mut text = String::new();
    for name in names.iter().copied().take(FILES_SHOWN) {
        let what = match (old.get(name), new.get(name)) {
            (None, _) => "added",
            (_, None) => "removed",
            _ => "changed",
        };
        text += &format!("      {}: {what}\n", safe_text::one_line(name));
    }
    if names.len() > FILES_SHOWN {
        text += &format!("      and {} more\n", names.len() - FILES_SHOWN);
    }
    text
}
