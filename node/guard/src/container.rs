//! `pando-node container`: turns the main process of a run into runc. See `docs/containers.md`.
//!
//! ```text
//!   reaper ── runc, in the foreground ── process 1 of the container
//! ```
//!
//! There is no container daemon, so the reaper and the guard end a container like any other process tree.
#![expect(clippy::disallowed_methods, reason = "in the process of a run, which holds up only that run")]

mod accounts;
mod config;

use std::convert::Infallible;
use std::ffi::OsString;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, lchown, symlink};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use pando_protocol::package::Mount;
use pando_protocol::spec::{ResourceLimits, RunAs};
use rustix::fs::{FlockOperation, MemfdFlags, flock, memfd_create};
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::mount::{MountFlags, MountPropagationFlags, mount, mount_change};
use rustix::process::{Gid, Uid};
use serde::{Deserialize, Serialize};

use self::accounts::Account;
use crate::cgroups::RunCgroup;
use crate::marks::limit_of;
use crate::runc::find_runc;
use crate::{MARK_VARIABLE, ownership, sys};

/// The file with the [`ImageSettings`] in the folder of an unpacked image. Each container holds a shared lock on this
/// file, to show that the image is in use.
pub const SETTINGS_FILE: &str = "image.json";
/// The subfolder of an unpacked image that holds its root file system.
pub const CONTENT_FOLDER: &str = "content";
/// The folder in which runc stores the state of its containers.
const RECORDS: &str = "/run/pando-runc";
/// The exit code if the container cannot be prepared. Docker uses the same.
const CANNOT_START: i32 = 125;
/// The first byte that this process writes to the reaper's pipe if the container cannot start. The error message
/// follows.
pub(crate) const FAILURE_TAG: u8 = u8::MAX;
/// The prefix that is added to the names of a container's environment variables until they are passed into the
/// container. It keeps a variable such as `LD_PRELOAD` from taking effect outside.
const INSIDE: &str = "INSIDE_";

/// The settings that an image has for its process.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageSettings {
    /// The entry point, followed by the command.
    pub command: Vec<String>,
    /// The environment variables, as `NAME=VALUE`.
    pub env: Vec<String>,
    /// The working folder, or an empty string for the root.
    pub cwd: String,
    /// `USER` or `USER:GROUP`; empty for root.
    pub user: String,
}

/// The settings of a container, apart from its command and its environment. They are passed as a command-line argument,
/// so they contain no secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerPlan {
    /// The incarnation of the run.
    pub run: u64,
    /// The folder of the unpacked image.
    pub image: PathBuf,
    /// The folder that holds the folders of all children.
    pub work: PathBuf,
    /// The child's own folder, relative to `work`.
    pub own_folder: String,
    /// The spec key `cwd`.
    pub cwd: Option<String>,
    /// The user and the group, as the image knows them.
    pub run_as: RunAs,
    /// The spec key `umask`.
    pub umask: Option<u16>,
    /// The spec key `mounts`.
    pub mounts: Vec<Mount>,
    /// The socket of a worker.
    pub worker_socket: Option<PathBuf>,
    /// The cgroup of the run, if the node has cgroups.
    pub cgroup: Option<RunCgroup>,
    /// The limits of the run's cgroup.
    pub limits: ResourceLimits,
}

impl ContainerPlan {
    /// The command line that runs `command` in a new container. If `is_probe` is set, `command` is a health check, and
    /// runs in the run's existing container instead.
    pub fn command(&self, is_probe: bool, command: impl Iterator<Item = String>) -> Vec<String> {
        let subcommand = if is_probe { "exec" } else { "run" };
        // The reaper executes this command line, and it runs the same build as the node. So `/proc/self/exe` is that
        // build, even after an upgrade has replaced the program's file.
        let own = ["/proc/self/exe", "container", subcommand, &serde_json::to_string(self).unwrap_or_default()];
        own.into_iter().map(String::from).chain(command).collect()
    }
}

/// The folder that holds the files which the container of a run writes, relative to `work`. The node deletes it when
/// the run has ended.
pub fn changes_folder(run: u64) -> String {
    format!(".runs/{run}-container")
}

/// Replaces this process with runc, or reports the failure and exits. `arguments` are those after `container`.
pub fn main(arguments: impl Iterator<Item = OsString>) -> ! {
    let reaper = sys::take_passed_descriptor();
    let Err(why) = become_runc(&Vec::from_iter(arguments.map(|argument| argument.to_string_lossy().into_owned())));
    if reaper.is_none_or(|pipe| rustix::io::write(pipe, &[&[FAILURE_TAG], why.as_bytes()].concat()).is_err()) {
        eprintln!("pando: the container cannot start: {why}");
    }
    std::process::exit(CANNOT_START)
}

/// Adds a prefix to the names of a container's variables, so that a variable such as `LD_PRELOAD` has no effect on the
/// programs that start the container. `PANDO_MARK` is also kept without the prefix, because Pando searches for that
/// variable to find and kill leftover processes.
pub(crate) fn wrap_variables(environment: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
    let mark = environment.iter().find(|entry| entry.starts_with(format!("{MARK_VARIABLE}=").as_bytes())).cloned();
    environment.into_iter().map(|entry| [INSIDE.as_bytes(), &entry].concat()).chain(mark).collect()
}

fn become_runc(arguments: &[String]) -> Result<Infallible, String> {
    const INTERNAL: &str = "this command is internal: give a child the key image";
    let [subcommand, plan, command @ ..] = arguments else { return Err(INTERNAL.into()) };
    let (plan, runc): (ContainerPlan, _) = (serde_json::from_str(plan).map_err(|_| INTERNAL)?, Runc::find()?);
    let lock = File::open(plan.image.join(SETTINGS_FILE)).map_err(cannot("open its image"))?;
    let settings: ImageSettings =
        serde_json::from_reader(io::BufReader::new(&lock)).map_err(|error| error.to_string())?;
    let account = Account::look_up(&plan.image.join(CONTENT_FOLDER), &plan.run_as, &settings.user)?;
    let process = config::process(&plan, &settings, &account, command)?;
    if subcommand == "exec" {
        // The description of the process contains secrets, so it is written to memory and not to a disk.
        let mut file = File::from(memfd_create("process", MemfdFlags::empty()).map_err(cannot("describe the probe"))?);
        file.write_all(process.to_string().as_bytes()).map_err(cannot("describe the probe"))?;
        let described = format!("/proc/self/fd/{}", file.as_raw_fd());
        return Err(runc.command().args(["exec", "--process", &described, &runc.name(plan.run)]).exec().to_string());
    }
    flock(&lock, FlockOperation::LockShared)
        .and_then(|()| fcntl_setfd(&lock, FdFlags::empty()))
        .map_err(cannot("lock its image"))?;
    runc.forget_ended(&plan);
    hand_over(&plan, &account).map_err(cannot("give its folder to its user"))?;
    let cgroup =
        plan.cgroup.as_ref().map(RunCgroup::split_for_container).transpose().map_err(cannot("divide its cgroup"))?;
    let folder = plan.work.join(changes_folder(plan.run));
    let config = config::container(&plan, process, &folder.join("root"), cgroup.as_deref())?;
    mount_root(&folder, &plan.image.join(CONTENT_FOLDER)).map_err(cannot("mount its image with overlayfs"))?;
    fs::write("bundle/config.json", config.to_string()).map_err(cannot("write its settings"))?;
    Err(runc.command().args(["run", "--no-new-keyring", "--bundle", "bundle", &runc.name(plan.run)]).exec().to_string())
}

fn cannot<E: std::fmt::Display>(what: &str) -> impl Fn(E) -> String {
    move |error| format!("cannot {what}: {error}")
}

/// Makes the user of the container the owner of the child's own folder and of its socket.
fn hand_over(plan: &ContainerPlan, account: &Account) -> io::Result<()> {
    let own_folder = ownership::open_own_folder(&plan.work, &plan.own_folder)?;
    ownership::give(&own_folder, Uid::from_raw(account.uid), Gid::from_raw(account.gid))?;
    plan.worker_socket.iter().try_for_each(|socket| lchown(socket, Some(account.uid), None))
}

/// Enters `folder`, and mounts a writable view of the image at `root` and a file system in memory at `bundle`.
fn mount_root(folder: &Path, image: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    std::env::set_current_dir(folder)?;
    for name in ["changes", "scratch", "root", "bundle"] {
        fs::create_dir(name)?;
    }
    fs::set_permissions("changes", fs::Permissions::from_mode(0o755))?;
    // Link to the image, so that the overlay's mount options can call it just `image`. Its real path might contain
    // commas or colons, which would need escaping there.
    symlink(image, "image")?;
    sys::unshare_mounts()?;
    mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?;
    let overlay = |options| mount("overlay", "root", "overlay", MountFlags::empty(), Some(options));
    // Mount with `volatile`, because the unmount at the container's end would otherwise wait until the whole disk is
    // synced. The option needs Linux 5.10, so try again without it if the mount fails.
    overlay(c"lowerdir=image,upperdir=changes,workdir=scratch,volatile")
        .or_else(|_| overlay(c"lowerdir=image,upperdir=changes,workdir=scratch"))?;
    Ok(mount("tmpfs", "bundle", "tmpfs", MountFlags::empty(), Some(c"mode=700"))?)
}

struct Runc {
    program: PathBuf,
    mark: String,
}

impl Runc {
    fn find() -> Result<Self, String> {
        Ok(Self { program: find_runc()?, mark: std::env::var(MARK_VARIABLE).unwrap_or_default() })
    }

    /// A command that runs runc. Its environment is cleared, because runc acts on variables such as `NOTIFY_SOCKET`.
    /// Only `PANDO_MARK` is set, so that a leftover runc can be found and killed.
    fn command(&self) -> Command {
        let mut command = Command::new(&self.program);
        command.env_clear().env(MARK_VARIABLE, &self.mark).args(["--root", RECORDS]);
        command
    }

    /// The name of a run's container. Several nodes may share a machine, so the name includes a hash of the random id
    /// of this node's data folder.
    fn name(&self, run: impl std::fmt::Display) -> String {
        format!("pando-{:x}-{run}", limit_of(self.mark.as_bytes()))
    }

    /// Deletes runc's state for the containers that have ended, which a killed runc leaves behind. This is safe,
    /// because runc refuses to delete a container that still runs.
    fn forget_ended(&self, plan: &ContainerPlan) {
        for entry in fs::read_dir(RECORDS).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            let run = name.strip_prefix(&self.name("")).and_then(|run| run.parse().ok());
            if run.is_some_and(|run| !plan.work.join(changes_folder(run)).exists()) {
                _ = self.command().args(["delete", &name]).stdin(Stdio::null()).stderr(Stdio::null()).status();
            }
        }
    }
}
