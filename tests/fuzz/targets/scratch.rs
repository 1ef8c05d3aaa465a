//! Provides a temporary folder for unpacking one archive, and detects changes outside that folder.

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use pando_node_guard::container::{CONTENT_FOLDER, SETTINGS_FILE};
use pando_protocol::package::PackageKind;
use serde_json::Value;
use tempfile::TempDir;

use super::packing::Entry;
use super::runner::files::unpack_into;

const FINDINGS_FILE: &str = "findings.json";
/// All that unpacking may create. An image that is refused leaves the last one.
const RESULTS: [&str; 4] = [CONTENT_FOLDER, SETTINGS_FILE, FINDINGS_FILE, "archive"];

pub struct Scratch {
    top: TempDir,
    /// The folder that gets the results.
    pub folder: PathBuf,
}

impl Scratch {
    /// Each folder above the content has a file named `outside`.
    pub fn create() -> Self {
        let top = tempfile::tempdir().unwrap();
        let folder = top.path().join("unpacked");
        fs::create_dir(&folder).unwrap();
        for above in [top.path(), &folder] {
            fs::write(above.join("outside"), "untouched").unwrap();
        }
        Self { top, folder }
    }

    /// Reads entries from text such as `0 app code|2 link app`. Absolute paths begin in this temporary folder.
    pub fn entries(&self, text: &[u8]) -> Vec<Entry> {
        let rooted = |word: &[u8]| match word.first() {
            Some(b'/') => [self.top.path().as_os_str().as_bytes(), word].concat(),
            _ => word.to_vec(),
        };
        let entry = |text: &[u8]| {
            let mut words = text.splitn(3, |byte| *byte == b' ');
            let (kind, name) = (*words.next()?.first()?, words.next()?);
            Some(Entry::new(kind, rooted(name), rooted(words.next().unwrap_or_default())))
        };
        text.split(|byte| *byte == b'|').filter_map(entry).collect()
    }

    /// Returns whether a node accepts the archive. Even a refused one changes nothing outside its folder, and creates no
    /// device. Only an image may have pipes and programs that run as their owner.
    pub fn unpack(&self, kind: PackageKind, archive: &[u8]) -> bool {
        let file = self.top.path().join("input");
        fs::write(&file, archive).unwrap();
        let before = self.surroundings();
        let result = unpack_into(kind, File::open(file).unwrap(), &self.folder);
        assert_eq!(
            self.surroundings(),
            before,
            "the archive has changed something outside its folder"
        );
        for (path, found) in self.content() {
            assert!(
                !found.file_type().is_block_device() && !found.file_type().is_char_device(),
                "{path:?}"
            );
            if kind != PackageKind::Image {
                assert!(
                    !found.file_type().is_fifo() && found.mode() & 0o4400 == 0o400,
                    "{path:?}: {found:?}"
                );
            }
        }
        if let Err(error) = result {
            // `.ci/fuzz` makes the rest of the machine read-only.
            assert_ne!(
                error.kind(),
                ErrorKind::ReadOnlyFilesystem,
                "the archive has left its folder: {error}"
            );
            return false;
        }
        let findings: Value = serde_json::from_slice(&fs::read(self.folder.join(FINDINGS_FILE)).unwrap()).unwrap();
        findings.get("flaw").unwrap().is_null()
    }

    /// The unpacked entries, except those whose path is too long for the kernel.
    pub fn content(&self) -> BTreeMap<PathBuf, Metadata> {
        let (mut all, mut folders) = (BTreeMap::new(), vec![self.folder.join(CONTENT_FOLDER)]);
        while let Some(folder) = folders.pop() {
            for (path, found) in listing(&folder) {
                folders.extend(found.is_dir().then(|| path.clone()));
                all.insert(path, found);
            }
        }
        all
    }

    fn surroundings(&self) -> BTreeMap<PathBuf, String> {
        let mut all = listing(self.top.path());
        all.extend(listing(&self.folder));
        all.retain(|path, _| RESULTS.iter().all(|name| *path != self.folder.join(name)));
        let describe = |(path, found): (PathBuf, Metadata)| {
            let of_file = found
                .is_file()
                .then(|| (found.nlink(), found.len(), found.modified().unwrap()));
            (
                path,
                format!("{:?}", (found.ino(), found.mode(), found.uid(), found.gid(), of_file)),
            )
        };
        all.into_iter().map(describe).collect()
    }
}

fn listing(folder: &Path) -> BTreeMap<PathBuf, Metadata> {
    let entries = fs::read_dir(folder).into_iter().flatten().map(Result::unwrap);
    entries.map(|entry| (entry.path(), entry.metadata().unwrap())).collect()
}
