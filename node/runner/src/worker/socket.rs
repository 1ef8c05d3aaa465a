//! Manages the sockets of workers.
//! Each run has its own, in a folder that only the node's user may enter. The socket is removed when the run ends.
//!
//! Landlock does not stop a connection, so the socket itself refuses the confined processes of other runs.
//!
//! Creating or removing a socket file can block, so both run on the node's threads for disk I/O.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use pando_client::confined_peers::may_be_confined;
use pando_node_guard::procfs::descends_from;
use pando_node_host::disk::Disk;
use pando_node_host::threads::DiskThreads;
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType};
use rustix::process::Pid;
use tokio::net::{UnixListener, UnixStream};

/// The most bytes that the kernel accepts in the path of a socket, without the final NUL.
const MAX_SOCKET_PATH: usize = 107;
/// The number of characters in a socket's name.
const NAME: usize = 16;
/// The listen backlog. A run has only one connection, but those that the node refuses must not crowd it out.
const BACKLOG: i32 = 16;

/// The folder of all sockets of a node.
#[derive(Debug, Clone)]
pub struct SocketFolder {
    path: PathBuf,
}

impl SocketFolder {
    /// Creates the folder for sockets inside the data folder. If that path would be too long for a socket, the folder
    /// goes into the system's temporary folder instead. Its name then contains the start of `mark`, the id of the data
    /// folder. Fails if another user owns the folder.
    ///
    /// This removes the sockets of an earlier node process, so the caller must hold the lock of the data folder. It
    /// blocks on the disk.
    #[expect(clippy::disallowed_methods, reason = "on the disk threads")]
    pub fn open(data: &Path, mark: &str) -> io::Result<Self> {
        let data = std::path::absolute(data)?;
        let below = data.join("sockets");
        let fits = below.as_os_str().as_bytes().len() + 1 + NAME <= MAX_SOCKET_PATH;
        let name = mark.get(..NAME).unwrap_or(mark);
        let path = if fits {
            below
        } else {
            std::env::temp_dir().join(format!("pando-{name}"))
        };
        match DirBuilder::new().mode(0o700).create(&path) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => claim(&path)?,
            Err(error) => return Err(error),
        }
        Ok(Self { path })
    }

    /// Creates the listening socket for one run of a worker, under a random name. The socket is registered with the
    /// Tokio runtime that calls this.
    pub async fn listen(&self, disk: &Disk) -> io::Result<WorkerSocket> {
        let path = self.path.join(format!("{:0NAME$x}", rand::random::<u64>()));
        WorkerSocket::register(disk.run(|| bind(path)).await?)
    }

    /// Creates the socket in `/tmp` for a run with another user, who may not be able to reach the data folder. The
    /// reaper makes that user the owner of the socket.
    pub async fn listen_for_other_user() -> io::Result<WorkerSocket> {
        let path = PathBuf::from(format!("/tmp/pando-{:032x}", rand::random::<u128>()));
        WorkerSocket::register(DiskThreads::Small.run(|| bind(path)).await?)
    }
}

/// Creates a listening socket. It restricts the permissions before `listen`, so only the owner can ever connect.
#[expect(clippy::disallowed_methods, reason = "on the disk threads")]
fn bind(path: PathBuf) -> io::Result<(OwnedFd, SocketName)> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = rustix::net::socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)?;
    rustix::net::bind(&socket, &SocketAddrUnix::new(&path)?)?;
    let name = SocketName(path);
    fs::set_permissions(&name.0, fs::Permissions::from_mode(0o600))?;
    rustix::net::listen(&socket, BACKLOG)?;
    Ok((socket, name))
}

/// Reuses an existing folder if the node's user owns it. Denies other users access to it, and removes the old sockets.
#[expect(clippy::disallowed_methods, reason = "on the disk threads")]
fn claim(path: &Path) -> io::Result<()> {
    let found = fs::symlink_metadata(path)?;
    if !found.is_dir() || found.uid() != rustix::process::geteuid().as_raw() {
        let what = format!(
            "{} exists but is not a folder owned by this user: remove it",
            path.display()
        );
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, what));
    }
    fs::set_permissions(path, fs::Permissions::from_mode(0o700))?;
    for entry in fs::read_dir(path)? {
        fs::remove_file(entry?.path())?;
    }
    Ok(())
}

/// The listening socket of a run, until its worker connects. Dropping it removes the socket.
#[derive(Debug)]
pub struct WorkerSocket {
    listener: UnixListener,
    name: SocketName,
    /// The reaper of the run, once the guard has reported it.
    reaper: Option<Pid>,
    /// A confined process that has connected before that.
    unproven: Option<UnixStream>,
}

impl WorkerSocket {
    fn register((socket, name): (OwnedFd, SocketName)) -> io::Result<Self> {
        Ok(Self {
            listener: UnixListener::from_std(socket.into())?,
            name,
            reaper: None,
            unproven: None,
        })
    }

    /// The value of `$PANDO_SOCKET`.
    pub fn path(&self) -> &Path {
        &self.name.0
    }

    /// Notes which process is the parent of the run.
    pub(super) fn set_reaper(&mut self, reaper: Pid) {
        self.reaper = Some(reaper);
    }

    /// Waits for the connection of the worker. This is cancel-safe. Call it anew after [`Self::set_reaper`].
    pub(super) async fn accept(&mut self) -> io::Result<UnixStream> {
        loop {
            let peer = match self.unproven.take() {
                Some(peer) => peer,
                None => self.listener.accept().await?.0,
            };
            if !may_be_confined(&peer) {
                return Ok(peer);
            }
            let Some(reaper) = self.reaper else {
                self.unproven = Some(peer);
                return std::future::pending().await;
            };
            let pid = peer.peer_cred()?.pid().and_then(Pid::from_raw);
            if pid.and_then(|pid| descends_from(pid, &[reaper])) == Some(true) {
                return Ok(peer);
            }
            tracing::warn!(
                ?pid,
                "the socket of a worker has refused a confined process that is not of its run"
            );
        }
    }
}

/// The name of a socket in the file system. It is removed soon after it is dropped.
#[derive(Debug)]
struct SocketName(PathBuf);

impl Drop for SocketName {
    #[expect(clippy::disallowed_methods, reason = "on the disk threads")]
    fn drop(&mut self) {
        let path = std::mem::take(&mut self.0);
        // The file may already have been deleted together with the data folder.
        DiskThreads::Small.detach(|| _ = fs::remove_file(path));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(folder: &SocketFolder) -> usize {
        fs::read_dir(&folder.path).unwrap().count()
    }

    #[tokio::test]
    async fn a_worker_socket_is_private_and_is_removed_with_its_run() {
        let data = tempfile::tempdir().unwrap();
        let folder = SocketFolder::open(data.path(), "0123456789abcdef0123").unwrap();
        assert_eq!(fs::metadata(&folder.path).unwrap().permissions().mode() & 0o777, 0o700);
        let one = folder.listen(&Disk::new(data.path())).await.unwrap();
        let two = folder.listen(&Disk::new(data.path())).await.unwrap();
        assert_ne!(one.path(), two.path());
        drop(one);
        assert_eq!(files(&folder), 1);
        std::mem::forget(two);
        let again = SocketFolder::open(data.path(), "0123456789abcdef0123").unwrap();
        assert_eq!(files(&again), 0, "what a former process left is removed");
    }

    #[tokio::test]
    async fn a_data_folder_with_a_long_path_has_its_sockets_elsewhere() {
        let data = tempfile::tempdir().unwrap();
        let long = data.path().join("x".repeat(100));
        fs::create_dir(&long).unwrap();
        let mark = format!("{:032x}", rand::random::<u128>());
        let folder = SocketFolder::open(&long, &mark).unwrap();
        let socket = folder.listen(&Disk::new(data.path())).await.unwrap();
        assert!(socket.path().as_os_str().len() <= MAX_SOCKET_PATH && !socket.path().starts_with(&long));
        drop(socket);
        fs::remove_dir(&folder.path).unwrap();
    }

    #[test]
    fn a_symbolic_link_is_refused_as_the_socket_folder() {
        let data = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink("/tmp", data.path().join("sockets")).unwrap();
        assert!(SocketFolder::open(data.path(), "m").is_err());
    }
}
