//! Lists the files of a packed folder, and compares two such lists.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};

use pando_protocol::files::Checksum;
use pando_protocol::safe_text;

/// Of further files, only the number is shown.
const FILES_SHOWN: usize = 10;

/// What the archive says about one file or link.
#[derive(PartialEq, Eq)]
pub struct PackedFile {
    mode: u32,
    link: Option<Vec<u8>>,
    content: Checksum,
}

/// The files and links of an archive, by their names.
pub fn files_in(archive: &[u8]) -> io::Result<BTreeMap<String, PackedFile>> {
    let mut files = BTreeMap::new();
    for entry in tar::Archive::new(archive).entries()? {
        let mut entry = entry?;
        if entry.header().entry_type().is_dir() {
            continue;
        }
        // Pando packs no sparse files, and a tiny one can stand for more zeros than the memory holds.
        if entry.header().entry_type().is_gnu_sparse() {
            return Err(io::ErrorKind::InvalidData.into());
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

/// A line for each of the first files that differ.
pub fn describe(old: &BTreeMap<String, PackedFile>, new: &BTreeMap<String, PackedFile>) -> String {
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
