//! Finds and runs the programs of the compared systems, and reads their output.

use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use tempfile::TempDir;

use pando_tests::cluster::{free_address, marked_processes, send};

/// Every measurement of a peer takes less.
const LIMIT: Duration = Duration::from_secs(240);
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// Where a program is that `apt-get` installs with `packages`.
///
/// # Errors
/// It is missing, and what to do.
pub fn look_for(program: &str, packages: &str) -> Result<PathBuf, String> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    // Where daemons are, which few users have in theirs.
    let folders = std::env::split_paths(&path).chain(["/usr/local/sbin", "/usr/sbin"].map(PathBuf::from));
    let found = folders.map(|folder| folder.join(program)).find(|file| file.is_file());
    found.ok_or_else(|| format!("{program} is not installed: apt-get install {packages}"))
}

/// Looks until there is something.
///
/// # Errors
/// There is nothing after `limit`, and `what` it would be.
pub fn wait_for<T>(what: &str, limit: Duration, mut look: impl FnMut() -> Option<T>) -> Result<T, String> {
    let end = Instant::now() + limit;
    loop {
        match look() {
            Some(found) => return Ok(found),
            None if Instant::now() > end => return Err(format!("waited {limit:?} for {what}")),
            None => sleep(LOOK_EVERY),
        }
    }
}

/// A folder for programs that belong together, and the mark by which they are known. Dropped, whatever they started is ended.
#[derive(Debug)]
pub struct Home {
    folder: TempDir,
    /// Where nodes of Erlang ask for each other. The first one starts who answers there, and who outlives it.
    mapper: String,
    started: Vec<Child>,
}

impl Home {
    /// An empty one.
    ///
    /// # Errors
    /// There is no place for it.
    pub fn new() -> Result<Self, String> {
        let said = |error: std::io::Error| format!("no temporary folder: {error}");
        let folder = tempfile::tempdir().map_err(said)?;
        // By which nodes of Erlang know each other: they refuse one that others may read.
        let cookie = folder.path().join(".erlang.cookie");
        fs::write(&cookie, format!("{:x}", rand::random::<u128>())).map_err(said)?;
        fs::set_permissions(&cookie, Permissions::from_mode(0o400)).map_err(said)?;
        let mapper = free_address("127.0.0.1")
            .rsplit(':')
            .next()
            .unwrap_or_default()
            .to_owned();
        Ok(Self {
            folder,
            mapper,
            started: Vec::new(),
        })
    }

    /// Where it is.
    pub fn path(&self) -> &Path {
        self.folder.path()
    }

    /// A command that runs here.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        command
            .current_dir(self.path())
            .env("HOME", self.path())
            .env("PANDO_MARK", self.path());
        command
            .env("ERL_EPMD_ADDRESS", "127.0.0.1")
            .env("ERL_EPMD_PORT", &self.mapper);
        command.stdin(Stdio::null());
        command
    }

    /// Starts it, and leaves it to run. It writes to that log here. Its process.
    ///
    /// # Errors
    /// It does not start.
    pub fn start(&mut self, command: &mut Command, log: &str) -> Result<u32, String> {
        let said = |error: std::io::Error| format!("{log}: {error}");
        let file = File::create(self.path().join(log)).map_err(said)?;
        let child = command
            .stdout(file.try_clone().map_err(said)?)
            .stderr(file)
            .spawn()
            .map_err(said)?;
        let pid = child.id();
        self.started.push(child);
        Ok(pid)
    }

    /// What it prints until it ends.
    ///
    /// # Errors
    /// It fails, and what it said last, or takes too long.
    pub fn output(&self, command: &mut Command) -> Result<String, String> {
        let name = command.get_program().display().to_string();
        let said = |error: std::io::Error| format!("{name}: {error}");
        let (out, err) = (self.path().join("out"), self.path().join("err"));
        command
            .stdout(File::create(&out).map_err(said)?)
            .stderr(File::create(&err).map_err(said)?);
        let mut child = command.spawn().map_err(said)?;
        let ended = wait_for(&format!("the end of {name}"), LIMIT, || child.try_wait().ok().flatten());
        if ended.is_err() {
            _ = child.kill();
            _ = child.wait();
        }
        match ended? {
            ended if ended.success() => fs::read_to_string(&out).map_err(said),
            ended => Err(format!("{name}, {ended}: {}", self.last_line("err"))),
        }
    }

    /// What a log here says last.
    pub fn last_line(&self, log: &str) -> String {
        let text = fs::read_to_string(self.path().join(log)).unwrap_or_default();
        text.lines().last().unwrap_or_default().to_owned()
    }
}

impl Drop for Home {
    fn drop(&mut self) {
        let mark = self.path().display().to_string();
        // Some start others while they are ended.
        let nobody_is_left = || {
            let left = marked_processes(&mark);
            left.iter().for_each(|pid| send(*pid, Signal::KILL));
            left.is_empty().then_some(())
        };
        if let Err(why) = wait_for("the end of a peer", LIMIT, nobody_is_left) {
            eprintln!("bench: {why}");
        }
        for child in &mut self.started {
            // Redis overwrites its environment, and so loses the mark.
            _ = child.kill();
            _ = child.wait();
        }
    }
}
