//! Names the files that differ between two versions of a packed folder. The spec itself has only their checksums.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use pando_protocol::files::{FileCall, FileReply};
use pando_protocol::ids::Path;
use pando_protocol::package::{Package, PackageKind};
use pando_protocol::spec::TreeSpec;
use pando_spec_file::SpecSources;

use super::listing::{describe, files_in};
use crate::connection::Connection;

/// A version with more pieces is not compared, because both are held in memory. This allows for at least 32 MiB.
const MOST_PIECES: usize = 32;

/// The lines about the changed files of each child. A folder that cannot be compared gets none.
pub async fn changed(connection: &Connection, old: &TreeSpec, sources: &SpecSources) -> BTreeMap<Path, String> {
    let before = BTreeMap::from_iter(old.children_with_files());
    // All children of a tree often get the same folder.
    let mut compared = BTreeMap::new();
    let mut lines: BTreeMap<Path, String> = BTreeMap::new();
    for (path, process) in sources.spec.children_with_files() {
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
