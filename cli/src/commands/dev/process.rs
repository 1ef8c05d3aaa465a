//! Starts one node process, records it so that another `pando` can find it, and describes how it ended.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};

use anyhow::{Context as _, anyhow};
use pando_protocol::child::{DEV_CONFINES_VARIABLE, DEV_VARIABLE};
use pando_protocol::ids::NodeName;
use pando_protocol::spec::Signal;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, pidfd_open, pidfd_send_signal};
use serde::{Deserialize, Serialize};
use tokio::process::{Child, ChildStdin, Command};

use super::layout::{self, DevLayout, NodePlan};
use crate::context::replace_file;

/// The program of the nodes, and how it runs.
#[derive(Debug)]
pub struct NodeProgram {
    /// The path of `pando-node`.
    pub path: PathBuf,
    /// Whether the nodes confine children as real nodes do.
    pub confines: bool,
}

/// A node process that runs.
#[derive(Debug)]
pub struct DevNodeProcess {
    /// Its process id.
    pub pid: u32,
    /// Names the process and no later one with the same number.
    handle: OwnedFd,
    /// The offset in the log file at which the output of this process begins.
    log_start: u64,
    /// Its standard input: the node ends when this closes, so also when we are killed.
    _stdin: Option<ChildStdin>,
}

impl DevNodeProcess {
    /// Starts a node, and gives its [`Child`] to be waited for.
    pub fn start(
        program: &NodeProgram,
        folder: &Path,
        layout: &DevLayout,
        node: &NodePlan,
    ) -> anyhow::Result<(Self, Child)> {
        let data = layout::node_folder(folder, &node.name).join("data");
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o711)
            .create(layout::node_folder(folder, &node.name))
            .and_then(|()| fs::DirBuilder::new().recursive(true).mode(0o700).create(&data))
            .with_context(|| format!("cannot make the folder {}", data.display()))?;
        let log_file = layout::log_file(folder, &node.name);
        let log = File::options().create(true).append(true).mode(0o600).open(&log_file);
        let log = log.with_context(|| format!("cannot write {}", log_file.display()))?;
        let log_start = log
            .metadata()
            .with_context(|| format!("cannot read {}", log_file.display()))?
            .len();
        let mut command = Command::new(&program.path);
        command.args(arguments(folder, layout, node));
        // The flag would replace the user's own list.
        if let Some(folders) = std::env::var_os("PANDO_NODE_HIDE") {
            command.arg("--hide").arg(folders);
        }
        command.env(DEV_VARIABLE, "1").env_remove(DEV_CONFINES_VARIABLE);
        command.envs(program.confines.then_some((DEV_CONFINES_VARIABLE, "1")));
        command.stdin(Stdio::piped()).stdout(log.try_clone()?).stderr(log);
        start_in_own_session(&mut command);
        let mut child = command
            .spawn()
            .with_context(|| format!("cannot start {}", program.path.display()))?;
        let pid = child
            .id()
            .ok_or_else(|| anyhow!("{} exited right after it was started", node.name))?;
        let handle = open_handle(pid)?;
        let process = Self {
            pid,
            handle,
            log_start,
            _stdin: child.stdin.take(),
        };
        RecordedProcess::record(folder, &node.name, pid)?;
        Ok((process, child))
    }

    /// Whether the process has ended, even if it has not been reaped yet.
    pub fn has_ended(&self) -> bool {
        has_ended(&self.handle)
    }

    /// The last lines that the process wrote to its log, each after a line break. It is empty if there are none.
    pub fn log_tail(&self, folder: &Path, node: &NodeName) -> String {
        log_tail(folder, node, self.log_start)
    }

    /// Sends a signal. That it is dead already is no error.
    pub fn signal(&self, signal: rustix::process::Signal) {
        let _ = pidfd_send_signal(&self.handle, signal);
    }
}

/// Ctrl-C in the terminal then reaches only `pando dev`, which stops the nodes in order. Linux may also share the processor
/// equally between sessions, so the other programs of the terminal cannot starve a node.
#[allow(unsafe_code)]
fn start_in_own_session(command: &mut Command) {
    // SAFETY: the closure makes one system call, and neither allocates nor takes a lock.
    unsafe { command.pre_exec(|| Ok(rustix::process::setsid().map(drop)?)) };
}

fn arguments(folder: &Path, layout: &DevLayout, node: &NodePlan) -> Vec<String> {
    let text = |path: PathBuf| path.to_string_lossy().into_owned();
    let voters: Vec<String> = layout
        .voters()
        .map(|voter| format!("{}={}", voter.name, voter.address()))
        .collect();
    let mut arguments = vec!["run".to_owned()];
    for (flag, value) in [
        ("--name", node.name.to_string()),
        ("--data", text(layout::node_folder(folder, &node.name).join("data"))),
        ("--identity", text(layout::identity_folder(folder, &node.name))),
        ("--listen", node.address()),
        ("--advertise", node.address()),
        ("--voters", voters.join(",")),
        ("--label", format!("zone={}", node.zone)),
        ("--slots", SLOTS.to_string()),
        ("--network", "lan".into()),
        ("--http", node.http_address()),
        // The folder also holds the keys of the CA, of the admin and of the other nodes.
        ("--hide", text(folder.into())),
    ] {
        arguments.extend([flag.to_owned(), value]);
    }
    arguments.push("--exit-with-stdin".into());
    arguments
}

/// A node process as a file names it, so that `pando dev kill` finds the right one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedProcess {
    /// Its process id.
    pub pid: u32,
    /// When it started, in clock ticks since the machine did: with it, the id names one process only.
    start_time: u64,
}

impl RecordedProcess {
    /// Records a process that was just started.
    fn record(folder: &Path, node: &NodeName, pid: u32) -> anyhow::Result<()> {
        let start_time = start_time(pid).with_context(|| format!("cannot read /proc/{pid}/stat"))?;
        replace_file(
            &process_file(folder, node),
            &serde_json::to_string(&Self { pid, start_time })?,
        )
    }

    /// Forgets the process of a node: it is gone.
    pub fn forget(folder: &Path, node: &NodeName) {
        // If the file remains, the start time in it shows that its process is dead.
        let _ = fs::remove_file(process_file(folder, node));
    }

    /// The process that runs as this node, with a handle that names no other; `None` where none does.
    pub fn running(folder: &Path, node: &NodeName) -> Option<(Self, OwnedFd)> {
        let text = fs::read_to_string(process_file(folder, node)).ok()?;
        let known: Self = serde_json::from_str(&text).ok()?;
        let handle = open_handle(known.pid).ok()?;
        // The start time is read after the handle was opened, so a match proves that the handle names the recorded
        // process.
        let is_same = start_time(known.pid).ok()? == known.start_time;
        (is_same && !has_ended(&handle)).then_some((known, handle))
    }
}

fn process_file(folder: &Path, node: &NodeName) -> PathBuf {
    layout::node_folder(folder, node).join("process.json")
}

fn open_handle(pid: u32) -> anyhow::Result<OwnedFd> {
    let id = i32::try_from(pid)
        .ok()
        .and_then(Pid::from_raw)
        .ok_or_else(|| anyhow!("{pid} is not a process id"))?;
    pidfd_open(id, PidfdFlags::empty()).with_context(|| format!("cannot open process {pid}"))
}

/// Whether the process of this handle is dead.
fn has_ended(handle: &OwnedFd) -> bool {
    let at_once = Timespec { tv_sec: 0, tv_nsec: 0 };
    matches!(poll(&mut [PollFd::new(handle, PollFlags::IN)], Some(&at_once)), Ok(1..))
}

/// Field 22 of `/proc/<pid>/stat`.
fn start_time(pid: u32) -> io::Result<u64> {
    let stat = String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/stat"))?).into_owned();
    // The second field is the program's name in parentheses and may hold anything; the third follows the last of them.
    let after_name = stat.rsplit_once(')').map(|(_, rest)| rest).unwrap_or_default();
    let field = after_name
        .split_whitespace()
        .nth(22 - 3)
        .and_then(|field| field.parse().ok());
    field.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "it contains no start time"))
}

/// How a process ended, in words.
pub fn ending(status: ExitStatus) -> String {
    match (
        status.code(),
        status.signal().and_then(|number| u8::try_from(number).ok()),
    ) {
        (Some(code), _) => format!("exited with code {code}"),
        (None, Some(number)) => format!("was ended by {}", Signal(number)),
        (None, None) => "ended".into(),
    }
}

/// The last lines from `start` on in a node's log, indented; empty where there are none.
fn log_tail(folder: &Path, node: &NodeName, start: u64) -> String {
    let text = tail(&layout::log_file(folder, node), start).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    let shown = &lines[lines.len().saturating_sub(LAST_LINES)..];
    shown.iter().map(|line| format!("\n{line}")).collect()
}

fn tail(file: &Path, start: u64) -> io::Result<String> {
    let mut log = File::open(file)?;
    let length = log.metadata()?.len();
    log.seek(SeekFrom::Start(start.max(length.saturating_sub(TAIL_BYTES))))?;
    let mut bytes = Vec::new();
    log.take(TAIL_BYTES).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Capacity of a node: more than a walk needs.
const SLOTS: u32 = 64;
/// Lines of a log that are shown when a node died.
const LAST_LINES: usize = 5;
/// Bytes of a log in which those lines are looked for.
const TAIL_BYTES: u64 = 8 << 10;

#[cfg(test)]
mod tests {
    use super::super::layout::RequestedSize;
    use super::*;

    #[test]
    fn a_dev_node_gets_all_its_flags() {
        let folder = tempfile::tempdir().unwrap();
        let layout = DevLayout::open(
            folder.path(),
            RequestedSize {
                nodes: Some(2),
                voters: None,
            },
            &mut Default::default(),
        )
        .unwrap();
        let [voter, agent] = &layout.nodes[..] else {
            unreachable!("two were asked for")
        };
        let line = arguments(folder.path(), &layout, agent)
            .join(" ")
            .replace(&folder.path().display().to_string(), "DIR");
        let expected = format!(
            "run --name n2 --data DIR/n2/data --identity DIR/identities/n2 --listen {agent} --advertise {agent} \
             --voters n1={voter} --label zone=b --slots 64 --network lan --http {http} --hide DIR --exit-with-stdin",
            agent = agent.address(),
            voter = voter.address(),
            http = agent.http_address()
        );
        assert_eq!(line, expected);
    }

    #[test]
    fn the_log_tail_shows_only_the_last_run_of_a_node() {
        let folder = tempfile::tempdir().unwrap();
        let node: NodeName = "n1".parse().unwrap();
        fs::create_dir_all(layout::node_folder(folder.path(), &node)).unwrap();
        fs::write(layout::log_file(folder.path(), &node), "old\nnew\n1\n2\n3\n4\n5\n").unwrap();
        assert_eq!(log_tail(folder.path(), &node, 4), "\n1\n2\n3\n4\n5");
        assert_eq!(log_tail(folder.path(), &node, 16), "\n5");
    }

    #[test]
    fn a_recorded_process_matches_only_if_both_its_pid_and_its_start_time_match() {
        let folder = tempfile::tempdir().unwrap();
        let node: NodeName = "n1".parse().unwrap();
        RecordedProcess::record(folder.path(), &node, std::process::id()).unwrap();
        let (known, _) = RecordedProcess::running(folder.path(), &node).unwrap();
        assert_eq!(known.pid, std::process::id());
        let later = RecordedProcess {
            start_time: known.start_time + 1,
            ..known
        };
        fs::write(
            process_file(folder.path(), &node),
            serde_json::to_string(&later).unwrap(),
        )
        .unwrap();
        assert!(RecordedProcess::running(folder.path(), &node).is_none());
    }
}
