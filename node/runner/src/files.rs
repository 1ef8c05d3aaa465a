//! Stores, fetches and installs the files that specs name. See `docs/internals/design.md#files`.
//!
//! ```text
//!   pando apply ──► files/stored on the voters ──┬──► work/PATH, the child's own folder
//!                        │ on other nodes        │
//!   a URL ──────────► files/cache ───────────────┴──► files/unpacked ──► work/PATH, or a container
//! ```
//!
//! Only archives and images are unpacked. The files of a sent folder go straight from its pieces to `work/PATH`.

mod archive;
mod awaited;
mod conflicts;
mod content;
mod download;
mod durability;
mod eviction;
mod findings;
mod fingerprints;
mod folder;
mod folder_locks;
mod image;
mod install;
mod journals;
mod kept;
mod ledger;
mod leftovers;
mod listing;
mod named;
mod node_lists;
mod packages;
mod release;
mod shared_work;
mod small_files;
mod unpacked;
mod update;
mod verdict;
mod web;
mod writer;
mod written;

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path as FilePath, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use pando_node_host::directory::Directory;
use pando_node_host::peer::{PeerAnswer, PeerCall, PeerFileAnswer, PeerFileCall};
use pando_node_host::threads::{self, DiskThreads, DropOnDiskThread};
use pando_node_host::transport::Peers;
use pando_protocol::files::{Checksum, ChildFile};
use pando_protocol::ids::{Incarnation, NodeName, Path};
use pando_protocol::spec::ProcessSpec;
use tokio::sync::{Mutex, Notify, oneshot};
use tokio::time::{Instant, sleep, timeout};

pub use self::awaited::AwaitedFiles;
use self::download::Downloads;
pub use self::durability::adopt_packages;
pub use self::fingerprints::fingerprinted_lengths;
pub use self::folder::{FileFolder, SparingWriter};
use self::folder_locks::{FolderLocks, StepLength};
use self::install::{ChildFolder, Updated};
use self::kept::KeptFiles;
pub use self::ledger::ledger_paths;
pub use self::leftovers::RecentStarts;
pub use self::listing::listed_entries;
pub use self::release::installed_paths;
use self::shared_work::SharedWork;
pub use self::unpacked::{unpack_into, unpacked_folder};

/// The files of this node. It is cheap to clone.
#[derive(Clone)]
pub struct NodeFiles {
    /// The runs that wait for their files.
    pub awaited: AwaitedFiles,
    /// The children that were started lately, whose folders must not be cleared.
    pub starts: RecentStarts,
    data: PathBuf,
    /// The files that clients have uploaded with their specs, if this node is a voter.
    pub stored: FileFolder,
    cache: FileFolder,
    downloads: Downloads,
    others: Option<(NodeName, Peers, Directory)>,
    /// Two runs of one child never write to its folder at once.
    folder_locks: Arc<FolderLocks>,
    /// This lock lets only one file at a time be fetched from the voters, so that the workers of a pool do not all
    /// fetch the same file.
    fetching: Arc<Mutex<()>>,
    /// The downloads in progress that fetch all files of a spec before a run needs them, by the checksum of the spec.
    preparing: SharedWork<Checksum>,
    /// The searches for conflicts of paths, by the checksum of the children and their spec.
    checking: SharedWork<Checksum>,
    /// The archives and images that are being fetched and unpacked, by their target folder.
    unpacking: SharedWork<PathBuf>,
    /// This lock lets only one archive at a time be unpacked, so that the disk stays responsive for the Raft log.
    unpacking_lock: Arc<Mutex<()>>,
    /// Wakes the task that maintains the stored files, if one of them may be missing or no longer needed.
    pub changed: Arc<Notify>,
    kept: KeptFiles,
}

impl NodeFiles {
    /// The files in the data folder `data`. Folders are created when they are first needed.
    pub fn new(data: &FilePath) -> Self {
        let cache = FileFolder::cache(data);
        Self {
            awaited: AwaitedFiles::default(),
            starts: RecentStarts::default(),
            data: data.to_owned(),
            stored: FileFolder::stored(data),
            downloads: Downloads::new(cache.clone()),
            cache,
            others: None,
            folder_locks: Arc::default(),
            fetching: Arc::default(),
            preparing: SharedWork::default(),
            checking: SharedWork::default(),
            unpacking: SharedWork::default(),
            unpacking_lock: Arc::default(),
            changed: Arc::default(),
            kept: KeptFiles::default(),
        }
    }

    /// Lets the node `own` fetch the files that it lacks from the voters.
    pub fn connected(self, own: NodeName, peers: Peers, directory: Directory) -> Self {
        Self {
            others: Some((own, peers, directory)),
            ..self
        }
    }

    /// Creates an unnamed temporary file on the disk of the data folder.
    #[expect(clippy::disallowed_methods, reason = "on the disk threads")]
    pub async fn scratch_file(&self) -> std::io::Result<DropOnDiskThread<std::fs::File>> {
        let data = self.data.clone();
        DiskThreads::Bulk
            .run(move || tempfile::tempfile_in(data).map(DropOnDiskThread::new))
            .await
    }

    /// Answers a request to check, store, read or download files. It comes from another node or from this node's API.
    #[expect(clippy::disallowed_methods, reason = "on the disk threads")]
    pub async fn answer(&self, call: PeerFileCall) -> PeerFileAnswer {
        let stored = self.stored.clone();
        let has = match call {
            PeerFileCall::Has(asked) => Ok(DiskThreads::Bulk
                .run(move || asked.into_iter().filter(|file| stored.renew(*file)).collect())
                .await),
            PeerFileCall::Put(content) => {
                let put = DiskThreads::Bulk.run(move || stored.put(&content)).await;
                self.changed.notify_one();
                put.map(|file| [file].into())
                    .map_err(|error| format!("cannot store the file: {error}"))
            }
            PeerFileCall::Get(file) => match self.read_stored(file).await {
                Some(content) => return PeerFileAnswer::Content(content),
                None => Ok(BTreeSet::new()),
            },
            PeerFileCall::Download(file) => {
                match timeout(DOWNLOAD_POLL, self.downloads.finish(&file, Default::default())).await {
                    Ok(done) => done.map(|()| [file.checksum].into()),
                    Err(_) => Ok(BTreeSet::new()),
                }
            }
            PeerFileCall::Prepare(spec) => answer_early(&spec, self.prepare(spec.clone())).await,
            PeerFileCall::Check(children, spec) => answer_early(&spec, self.check(children, spec.clone())).await,
        };
        has.map_or_else(PeerFileAnswer::Failed, PeerFileAnswer::Has)
    }

    /// The content of a stored file, from this node or from a voter. Fails if no reachable voter has the file.
    pub async fn fetch(&self, file: Checksum) -> Result<Bytes, String> {
        let content = match self.read_stored(file).await {
            None => self.read_elsewhere(file).await,
            here => here,
        };
        content.ok_or_else(|| format!("no voter that answers has the file {file}; apply its spec again to send it"))
    }

    /// Installs the files that `spec` names in the run's folder. `child` is that folder, relative to `work/`. An error
    /// is shown to the user as the reason why the run could not start.
    pub async fn install(
        &self,
        (path, run): (&Path, Incarnation),
        child: &str,
        spec: Arc<ProcessSpec>,
    ) -> Result<(), String> {
        let shown = self.awaited.add(path, run);
        if spec.place.stay {
            self.adopt(child, &spec, false).await;
        }
        for _ in 0..INSTALL_ROUNDS {
            let lacking = match self.update_folder(&shown, child, &spec).await? {
                Updated::Lacks(files) => files,
                Updated::Done { kept } => {
                    self.kept.note(path, run, kept);
                    return Ok(());
                }
            };
            for file in lacking {
                shown.during_download(&file.to, self.source(&file, &spec)).await?;
            }
        }
        Err("its files keep getting lost or damaged on this node: check the disk".into())
    }

    /// Brings a file onto this node, and returns the folder that has it.
    async fn source(&self, file: &ChildFile, spec: &ProcessSpec) -> Result<FileFolder, String> {
        if file.url.is_some() {
            let headers = spec.download_headers.get(&file.checksum).cloned().unwrap_or_default();
            return self.downloads.finish(file, headers).await.map(|()| self.cache.clone());
        }
        let end = Instant::now() + FETCH_TIMEOUT;
        loop {
            match self.sent_source(file.checksum).await {
                Err(_) if Instant::now() < end => sleep(FETCH_AGAIN).await,
                done => return done.map_err(|why| format!("cannot get its file {:?}: {why}", file.to)),
            }
        }
    }

    #[expect(clippy::disallowed_methods, reason = "on the disk threads")]
    async fn sent_source(&self, file: Checksum) -> Result<FileFolder, String> {
        let here = || {
            let folders = [self.stored.clone(), self.cache.clone()];
            DiskThreads::Bulk.run(move || folders.into_iter().find(|folder| folder.renew(file)))
        };
        if let Some(folder) = here().await {
            return Ok(folder);
        }
        let _lock = self.fetching.lock().await;
        if let Some(folder) = here().await {
            return Ok(folder);
        }
        let content = self.fetch(file).await?;
        let cache = self.cache.clone();
        DiskThreads::Bulk
            .run(move || cache.put(&content).map(|_| cache))
            .await
            .map_err(|error| error.to_string())
    }

    async fn in_folder<T: Send + 'static>(
        &self,
        child: &str,
        length: StepLength,
        step: impl FnOnce(ChildFolder) -> Result<T, String> + Send + 'static,
    ) -> Result<T, String> {
        let lock = self.folder_locks.take(child, length).await;
        let folder = ChildFolder::new(&self.data, child);
        on_own_thread(move || {
            let _lock = lock; // The step continues even if its run is cancelled.
            step(folder)
        })
        .await
    }

    #[expect(clippy::disallowed_methods, reason = "on the disk threads")]
    async fn read_stored(&self, file: Checksum) -> Option<Bytes> {
        let stored = self.stored.clone();
        let mut content = Vec::new();
        let read = DiskThreads::Read
            .run(move || stored.copy_to(file, &mut content).map(|()| content.into()))
            .await;
        read.inspect_err(|_| self.changed.notify_one()).ok()
    }

    /// Fetches a file from the other voters. It asks all of them at once and reads from the first that has the file, so
    /// a dead voter causes no delay.
    pub async fn read_elsewhere(&self, file: Checksum) -> Option<Bytes> {
        let (own, peers, directory) = self.others.as_ref()?;
        let has = &PeerCall::Files(PeerFileCall::Has([file].into()));
        let get = &PeerCall::Files(PeerFileCall::Get(file));
        let mut answers = FuturesUnordered::new();
        for (name, address) in directory.members().into_iter().filter(|(name, _)| name != own) {
            answers.push(async move { (peers.ask(&name, &address, has, QUESTION_LIMIT).await, name, address) });
        }
        while let Some((answer, name, address)) = answers.next().await {
            if matches!(answer, Ok(PeerAnswer::Files(PeerFileAnswer::Has(files))) if !files.is_empty())
                && let Ok(PeerAnswer::Files(PeerFileAnswer::Content(content))) =
                    peers.ask(&name, &address, get, TRANSFER_LIMIT).await
                && Checksum::of(&content) == file
            {
                return Some(content);
            }
        }
        None
    }
}

impl fmt::Debug for NodeFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeFiles")
            .field("data", &self.data)
            .finish_non_exhaustive()
    }
}

/// Names one file of the spec if `work` succeeds in time, and none if it is still going on.
async fn answer_early(
    spec: &ProcessSpec,
    work: impl Future<Output = Result<(), String>>,
) -> Result<BTreeSet<Checksum>, String> {
    let Ok(done) = timeout(DOWNLOAD_POLL, work).await else {
        return Ok(BTreeSet::new());
    };
    let pieces = spec.all_packages().flat_map(|one| one.pieces.iter().copied());
    done.map(|()| {
        spec.files
            .iter()
            .map(|file| file.checksum)
            .chain(pieces)
            .take(1)
            .collect()
    })
}

/// Runs a blocking function on a new thread. It may take minutes, and so must not occupy one of the node's few shared
/// disk threads.
#[expect(clippy::disallowed_methods, reason = "starts a thread of its own")]
pub async fn on_own_thread<T: Send + 'static>(
    step: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let (send, done) = oneshot::channel();
    let thread = std::thread::Builder::new().name("pando-files".into()).spawn(move || {
        threads::lower_priority(threads::WORK);
        _ = send.send(step());
    });
    thread.map_err(|error| format!("cannot start a thread for its files: {error}"))?;
    done.await
        .map_err(|_| "the thread for its files panicked, which is a bug")?
}

/// The time limit for a node to answer which files it has.
pub const QUESTION_LIMIT: Duration = Duration::from_secs(2);
/// The time limit for the transfer of a file between two nodes.
pub const TRANSFER_LIMIT: Duration = Duration::from_secs(10);
/// If a node is asked to download a file, it waits at most this long before it answers that the download is not
/// finished. This is shorter than [`QUESTION_LIMIT`], so the answer arrives before the request times out.
const DOWNLOAD_POLL: Duration = Duration::from_secs(1);
/// The start of a child fails if no voter supplies one of its files for this long. That is enough time for a voter to
/// restart.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// One round of an installation may find damaged pieces, one the small files that the node lacks, and one those that are
/// damaged. The last round writes the rest.
const INSTALL_ROUNDS: usize = 4;
/// The pause between two attempts to fetch a file from the voters.
const FETCH_AGAIN: Duration = Duration::from_millis(250);

#[cfg(test)]
mod tests;
