//! Simulates a power loss in a data folder. Only the contents and the names that were synced remain.
//!
//! `c_library` reports each `fsync`. The sync of a file saves its content, and the sync of a folder saves its names. So
//! a file that was renamed without a sync of its own comes back empty, and a rename without a sync of its folder is
//! undone.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata};
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::os::fd::RawFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::SystemTime;

use crate::triggers::{self, Trigger};

/// Of a larger file, a sync copies only the new end and the places that [`note_write`] has reported.
const COPIED_WHOLE: usize = 4 << 10;

/// Identifies a file or folder. The time of its creation tells it from a later one with the same inode.
type FileId = (u64, Option<SystemTime>);

struct Synced {
    contents: BTreeMap<FileId, Vec<u8>>,
    /// The places in each file that were written since its last sync.
    written: BTreeMap<FileId, Vec<Range<usize>>>,
    names: BTreeMap<FileId, BTreeMap<OsString, (FileId, fs::FileType)>>,
}

static SYNCED: Mutex<Synced> = Mutex::new(Synced {
    contents: BTreeMap::new(),
    written: BTreeMap::new(),
    names: BTreeMap::new(),
});

/// Notes that this descriptor is synced.
pub fn note_sync(descriptor: RawFd) {
    let path = PathBuf::from(format!("/proc/self/fd/{descriptor}"));
    SYNCED
        .lock()
        .expect("a lock")
        .note(&path)
        .expect("a synced file can be read");
}

/// Notes a write that may replace synced bytes.
pub fn note_write(descriptor: RawFd, place: Range<usize>) {
    let path = format!("/proc/self/fd/{descriptor}");
    let id = id_of(&fs::metadata(&path).expect("a written file exists"));
    let mut synced = SYNCED.lock().expect("a lock");
    let is_log = |file: PathBuf| file.extension().is_some_and(|kind| kind == "wal");
    if !synced.written.contains_key(&id) && fs::read_link(path).is_ok_and(is_log) {
        triggers::note(Trigger::LogFile);
    }
    synced.written.entry(id).or_default().push(place);
}

impl Synced {
    fn note(&mut self, path: &Path) -> io::Result<()> {
        let metadata = fs::metadata(path)?;
        if metadata.is_dir() {
            return self.note_names(path, id_of(&metadata));
        }
        let content = self.contents.entry(id_of(&metadata)).or_default();
        content.truncate(if content.len() <= COPIED_WHOLE {
            0
        } else {
            metadata.len() as usize
        });
        let mut file = File::open(path)?;
        let written = self.written.get_mut(&id_of(&metadata)).map(std::mem::take);
        for place in written.unwrap_or_default() {
            let end = place.end.min(content.len());
            if let Some(replaced) = content.get_mut(place.start..end) {
                file.read_exact_at(replaced, place.start as u64)?;
            }
        }
        file.seek(SeekFrom::Start(content.len() as u64))?;
        file.read_to_end(content).map(drop)
    }

    fn note_names(&mut self, path: &Path, folder: FileId) -> io::Result<()> {
        let mut names = BTreeMap::new();
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            // Another thread may remove a file meanwhile.
            if let Ok(metadata) = entry.metadata() {
                names.insert(entry.file_name(), (id_of(&metadata), metadata.file_type()));
            }
        }
        let snapshot = OsStr::new("snapshot");
        if names.get(snapshot) != self.names.get(&folder).and_then(|known| known.get(snapshot)) {
            triggers::note(Trigger::Snapshot);
        }
        for (former, _) in self.names.remove(&folder).into_iter().flat_map(BTreeMap::into_values) {
            if !names.values().any(|(id, _)| *id == former) {
                self.contents.remove(&former);
            }
        }
        self.names.insert(folder, names);
        Ok(())
    }

    fn image_of(&self, folder: FileId) -> Image {
        let mut image = Image::default();
        for (name, (id, kind)) in self.names.get(&folder).into_iter().flatten() {
            if kind.is_dir() {
                image.folders.push((name.clone(), self.image_of(*id)));
            } else if kind.is_file() {
                image
                    .files
                    .push((name.clone(), self.contents.get(id).cloned().unwrap_or_default()));
            }
        }
        image
    }
}

fn id_of(metadata: &Metadata) -> FileId {
    (metadata.ino(), metadata.created().ok())
}

/// The synced part of a folder.
#[derive(Debug, Clone, Default)]
pub struct Image {
    files: Vec<(OsString, Vec<u8>)>,
    folders: Vec<(OsString, Image)>,
}

impl Image {
    /// What a power loss would leave of this folder now.
    pub fn of(folder: &Path) -> Self {
        let synced = SYNCED.lock().expect("a lock");
        fs::metadata(folder)
            .map(|metadata| synced.image_of(id_of(&metadata)))
            .unwrap_or_default()
    }

    /// Replaces the content of a folder with this image, and syncs it.
    pub fn put_into(&self, folder: &Path) {
        _ = fs::remove_dir_all(folder);
        self.write(folder).expect("a played disk can be written");
    }

    fn write(&self, folder: &Path) -> io::Result<()> {
        fs::create_dir(folder)?;
        for (name, content) in &self.files {
            fs::write(folder.join(name), content)?;
            File::open(folder.join(name))?.sync_all()?;
        }
        for (name, image) in &self.folders {
            image.write(&folder.join(name))?;
        }
        File::open(folder)?.sync_all()
    }
}
