//! Stores the current snapshot, and the temporary files of snapshots that are being written or received.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufWriter, Read, Seek, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use pando_node_host::disk::{folder, room};
use pando_node_host::threads::DropOnDiskThread;
use pando_supervision::Cluster;
use pando_supervision::parts::parts;

use super::format::{self, Header, ReadError, Reader};
use super::{Snapshot, SnapshotContent};
use crate::storage::error::StorageError;

const CURRENT: &str = "snapshot";
const UNFINISHED_PREFIX: &str = "snapshot-";
const UNFINISHED_SUFFIX: &str = ".tmp";
/// A snapshot that is being written is synced after every this many bytes. Some file systems make a sync of the Raft
/// log wait for all earlier writes, even those to other files. A large unsynced snapshot would thus stall the log.
const SYNC_EVERY: usize = 1 << 20;
/// The most bytes of a received snapshot. The state can grow with the memory of the voters, so this only ends a
/// transfer that would never end.
const RECEIVE_LIMIT: u64 = 1 << 40;

/// A handle to the store that holds the current snapshot. Clones share the store.
#[derive(Debug, Clone)]
pub struct SnapshotStore {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    folder: PathBuf,
    /// The current snapshot. The node's main thread takes this lock and must not block, so no thread may hold the lock
    /// while it waits for the disk.
    current: Mutex<Option<Snapshot>>,
    /// Held while a snapshot becomes the current one.
    adopting: Mutex<()>,
    made: AtomicU64,
    may_fill_disk: AtomicBool,
}

impl SnapshotStore {
    /// Opens or creates the store in `folder`, and removes unfinished snapshots. This checks only the header of the
    /// current snapshot. [`Snapshot::read`] verifies the rest.
    pub fn open(folder: &Path) -> Result<Self, StorageError> {
        folder::make(folder).map_err(StorageError::io("create", folder))?;
        // Check the snapshot before removing anything, so that a folder that this build cannot use stays unchanged.
        let current = open_current(&folder.join(CURRENT))?;
        remove_unfinished(folder)?;
        // Sync the folder, because the previous node process may have died between renaming a snapshot and syncing that
        // rename. The log entries that the snapshot covers may be purged soon, so a power failure must not undo the
        // rename.
        folder::sync(folder).map_err(StorageError::io("sync the folder", folder))?;
        let folder = folder.to_owned();
        let current = Mutex::new(current);
        Ok(Self {
            shared: Arc::new(Shared {
                folder,
                current,
                adopting: Mutex::new(()),
                made: AtomicU64::new(0),
                may_fill_disk: AtomicBool::new(false),
            }),
        })
    }

    /// The current snapshot, or `None` if there is none yet.
    pub fn current(&self) -> Option<Snapshot> {
        self.lock().clone()
    }

    /// Checks that the current snapshot is in its place. This also reads its content if `reads_content` is set, or after
    /// [`Snapshot::doubt`]. A damaged snapshot can then be replaced by one of the same entry.
    pub fn check(&self, reads_content: bool) -> Result<(), StorageError> {
        let adopting = self.shared.adopting.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(snapshot) = self.current() else { return Ok(()) };
        let mut checked = snapshot.check_presence();
        drop(adopting);
        let is_doubted = snapshot.content.is_doubted.swap(false, Ordering::Relaxed);
        if checked.is_ok() && (reads_content || is_doubted) {
            checked = snapshot.check_content();
        }
        if checked.as_ref().is_err_and(|error| error.damage().is_some()) {
            snapshot.content.is_damaged.store(true, Ordering::Relaxed);
        }
        checked
    }

    /// Writes a snapshot of `cluster` and verifies it. It becomes the current snapshot, unless the current one is as
    /// new or newer.
    ///
    /// If the new snapshot cannot be written or verified, the current one stays.
    pub fn write(&self, header: &Header, cluster: &Cluster) -> Result<Snapshot, StorageError> {
        let mut unfinished = self.unfinished()?;
        let written = format::write(
            BufWriter::with_capacity(64 << 10, &mut unfinished),
            header,
            parts(cluster),
        );
        written.map_err(|error| match error.kind() {
            io::ErrorKind::FileTooLarge => StorageError::TooLarge(error.to_string()),
            _ => StorageError::Io {
                doing: "write",
                path: unfinished.path.clone(),
                source: error,
            },
        })?;
        let snapshot = unfinished.into_snapshot(header.clone())?;
        snapshot.verify()?;
        self.adopt(&snapshot)?;
        Ok(snapshot)
    }

    /// Lets later snapshots take the space that they otherwise leave for the children. It is for a node that ends.
    pub fn allow_to_fill_disk(&self) {
        self.shared.may_fill_disk.store(true, Ordering::Relaxed);
    }

    /// Writes the current snapshot again if its file was deleted. This needs no free space, but holds the whole file in
    /// memory. [`Self::check`] must have found the damage. If the freed space is missing, this waits for it until
    /// `patience` is used up.
    pub fn put_back_if_deleted(&self, patience: Duration) -> Result<(), StorageError> {
        let Some(deleted) = self.current().filter(Snapshot::is_damaged) else {
            return Ok(());
        };
        let mut receiver = self.receive()?;
        let taken = deleted.take_if_deleted();
        let Some(bytes) = taken.map_err(StorageError::io("move the deleted", &deleted.path()))? else {
            return Ok(());
        };
        store_with_patience(&mut receiver.unfinished.file, &bytes, patience, |file| file.sync_data())
            .map_err(StorageError::io("write", &receiver.unfinished.path))?;
        self.adopt(&receiver.finish()?)
    }

    /// Begins to receive a snapshot from another node.
    pub fn receive(&self) -> Result<SnapshotReceiver, StorageError> {
        Ok(SnapshotReceiver {
            unfinished: DropOnDiskThread::new(self.unfinished()?),
            received: 0,
        })
    }

    /// Makes `snapshot` the current one and syncs that change, unless the current one is as new or newer. This does not
    /// verify it again, because [`SnapshotReceiver::finish`] or [`Self::write`] has done so.
    ///
    /// After an error, the disk has either the old or the new snapshot, and that file is intact.
    pub fn adopt(&self, snapshot: &Snapshot) -> Result<(), StorageError> {
        let _adopting = self.shared.adopting.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(current) = self.current() {
            let old = current.header().applied;
            let new = snapshot.header().applied;
            if old > new || (old == new && !current.is_damaged()) {
                return Ok(());
            }
        }
        let folder = &self.shared.folder;
        let mut unadopted = snapshot
            .content
            .unadopted
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if let Some(from) = unadopted.as_ref() {
            let to = folder.join(CURRENT);
            fs::rename(from, &to).map_err(StorageError::io("rename a new snapshot to", &to))?;
            *unadopted = None;
            folder::sync(folder).map_err(StorageError::io("sync the folder", folder))?;
        }
        *self.lock() = Some(snapshot.clone());
        Ok(())
    }

    fn unfinished(&self) -> Result<Unfinished, StorageError> {
        let number = self.shared.made.fetch_add(1, Ordering::Relaxed);
        let path = self
            .shared
            .folder
            .join(format!("{UNFINISHED_PREFIX}{number}{UNFINISHED_SUFFIX}"));
        let opened = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&path);
        let file = opened.map_err(StorageError::io("create", &path))?;
        Ok(Unfinished {
            file,
            path,
            is_passed_on: false,
            unsynced: 0,
            may_fill_disk: self.shared.may_fill_disk.load(Ordering::Relaxed),
        })
    }

    fn lock(&self) -> MutexGuard<'_, Option<Snapshot>> {
        // Poisoning can be ignored, because no code under this lock can panic halfway through a change.
        self.shared.current.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Receives the pieces of a snapshot from another node, in order. Dropping it early removes the temporary file.
#[derive(Debug)]
pub struct SnapshotReceiver {
    unfinished: DropOnDiskThread<Unfinished>,
    received: u64,
}

impl SnapshotReceiver {
    /// Writes the next piece. This blocks on the disk, and fails if the snapshot exceeds 16 GiB.
    pub fn push(&mut self, chunk: &[u8]) -> Result<(), StorageError> {
        self.received += chunk.len() as u64;
        if self.received > RECEIVE_LIMIT {
            let what = format!("more than {RECEIVE_LIMIT} bytes");
            return Err(StorageError::BadTransfer {
                offset: self.received,
                place: "end".into(),
                what,
            });
        }
        self.unfinished
            .write_all(chunk)
            .map_err(StorageError::io("write", &self.unfinished.path))
    }

    /// Syncs and verifies the received snapshot. It replaces the current snapshot only when it is passed to
    /// [`SnapshotStore::adopt`].
    pub fn finish(self) -> Result<Snapshot, StorageError> {
        let unverified = self.unfinished.into_inner().into_snapshot(Header::default())?;
        match unverified.verify() {
            Ok(header) => Ok(unverified.with_header(header)),
            Err(StorageError::Damaged {
                offset, place, what, ..
            }) => Err(StorageError::BadTransfer { offset, place, what }),
            Err(StorageError::NewerFormat { what, .. }) => {
                let what = format!("it uses {what}, which this build does not know: run the leader's version here too");
                Err(StorageError::BadTransfer {
                    offset: 0,
                    place: "beginning".into(),
                    what,
                })
            }
            Err(other) => Err(other),
        }
    }
}

impl Snapshot {
    /// Sets the header of a new snapshot.
    ///
    /// # Panics
    /// Panics if a clone exists already, because a shared snapshot must never change.
    fn with_header(mut self, header: Header) -> Self {
        Arc::get_mut(&mut self.content).expect("no clone exists yet").header = header;
        self
    }
}

/// The file of a snapshot that is being written. Dropping it removes the file.
#[derive(Debug)]
struct Unfinished {
    file: File,
    path: PathBuf,
    /// Whether the file belongs to a [`Snapshot`] now.
    is_passed_on: bool,
    /// The bytes that were written since the last sync.
    unsynced: usize,
    may_fill_disk: bool,
}

impl Unfinished {
    fn into_snapshot(mut self, header: Header) -> Result<Snapshot, StorageError> {
        let path = &self.path;
        self.file.sync_all().map_err(StorageError::io("sync", path))?;
        let bytes = self
            .file
            .metadata()
            .map_err(StorageError::io("read the size of", path))?
            .len();
        let file = self.file.try_clone().map_err(StorageError::io("open", path))?;
        let unadopted = Mutex::new(Some(path.clone()));
        let adopted = path.with_file_name(CURRENT);
        self.is_passed_on = true;
        Ok(Snapshot {
            content: Arc::new(DropOnDiskThread::new(SnapshotContent {
                header,
                bytes,
                file,
                unadopted,
                adopted,
                is_doubted: false.into(),
                is_damaged: false.into(),
            })),
        })
    }
}

impl Write for Unfinished {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if !self.may_fill_disk {
            room::ensure_for_snapshot(&self.file, bytes.len() as u64)?;
        }
        let written = self.file.write(bytes)?;
        self.unsynced += written;
        if self.unsynced >= SYNC_EVERY {
            self.file.sync_data()?;
            self.unsynced = 0;
        }
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        if !self.is_passed_on {
            // If the file cannot be removed now, the next start of the node removes it.
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Writes and syncs all bytes. It pauses and goes on if the disk lacks room, until the pauses add up to `patience`.
pub(super) fn store_with_patience<F: Write + Seek>(
    file: &mut F,
    bytes: &[u8],
    mut patience: Duration,
    sync: impl Fn(&mut F) -> io::Result<()>,
) -> io::Result<()> {
    let mut rest = bytes;
    loop {
        let error = if rest.is_empty() {
            let Err(error) = sync(file) else { return Ok(()) };
            // The kernel forgets the pages of a failed sync, so only a new write can store them.
            file.rewind()?;
            rest = bytes;
            error
        } else {
            match file.write(rest) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    rest = &rest[written..];
                    continue;
                }
                Err(error) => error,
            }
        };
        if room::is_lacking(&error) && patience >= room::RETRY_EVERY {
            std::thread::sleep(room::RETRY_EVERY);
            patience -= room::RETRY_EVERY;
        } else if error.kind() != io::ErrorKind::Interrupted {
            return Err(error);
        }
    }
}

fn remove_unfinished(folder: &Path) -> Result<(), StorageError> {
    for entry in fs::read_dir(folder).map_err(StorageError::io("list", folder))? {
        let path = entry.map_err(StorageError::io("list", folder))?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name.starts_with(UNFINISHED_PREFIX) && name.ends_with(UNFINISHED_SUFFIX) {
            fs::remove_file(&path).map_err(StorageError::io("remove", &path))?;
        }
    }
    Ok(())
}

fn open_current(path: &Path) -> Result<Option<Snapshot>, StorageError> {
    let file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(source) => {
            return Err(StorageError::Io {
                doing: "open",
                path: path.to_owned(),
                source,
            });
        }
    };
    let bytes = file
        .metadata()
        .map_err(StorageError::io("read the size of", path))?
        .len();
    let content = SnapshotContent {
        header: Header::default(),
        bytes,
        file,
        unadopted: Mutex::new(None),
        adopted: path.to_owned(),
        is_doubted: false.into(),
        is_damaged: false.into(),
    };
    let snapshot = Snapshot {
        content: Arc::new(DropOnDiskThread::new(content)),
    };
    let header = read_header(snapshot.reader()).map_err(|error| snapshot.refused(error))?;
    Ok(Some(snapshot.with_header(header)))
}

fn read_header(input: impl Read) -> Result<Header, ReadError> {
    Reader::open(input).map(|(header, _)| header)
}
