//! Turns a start order into a running program. This covers the steps between fork and exec, and their error messages.
#![expect(
    clippy::disallowed_methods,
    reason = "in a reaper or its child, which hold up only their run"
)]

use std::ffi::{CString, OsStr};
use std::io::{self, IsTerminal};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use pando_protocol::spec::expand_variables;
use rustix::process::{Pid, Resource, Rlimit, Signal};

use super::confinement::PreparedConfinement;
use super::container;
use super::marks::{self, MARK_VARIABLE};
use super::messages::StartOrder;
use super::sys::{self, Strings};

/// The OOM score adjustment of a child. If memory runs out, the kernel then kills children before the node.
const OOM_SCORE: &str = "500";

/// A start order that is prepared for exec. After the fork, only system calls can still fail.
#[derive(Debug)]
pub struct PreparedProgram {
    name: String,
    candidates: Vec<CString>,
    search: Option<Search>,
    arguments: Strings,
    environment: Strings,
    folder: CString,
    make_folder: bool,
    /// The value to set as `RLIMIT_LOCKS`. It tags the process as belonging to this node, so that it can be found and
    /// killed if it is left over.
    mark: u64,
    confinement: PreparedConfinement,
    is_probe: bool,
    is_container: bool,
}

/// The search path for a program whose name has no slash.
#[derive(Debug)]
struct Search {
    /// The child's PATH.
    path: String,
    /// The name of the node, for error messages.
    node: String,
}

/// The descriptors and settings with which the new process begins.
#[derive(Debug)]
pub struct ExecSetup<'a> {
    /// The process id of the reaper. The new process exits if the reaper is no longer its parent.
    pub parent: Pid,
    /// `/dev/null`, which serves as an empty input and as a discarded output.
    pub null: &'a OwnedFd,
    /// Standard output. `None` discards it.
    pub stdout: Option<BorrowedFd<'a>>,
    /// Standard error. `None` discards it.
    pub stderr: Option<BorrowedFd<'a>>,
    /// Standard input. `None` makes it empty.
    pub stdin: Option<BorrowedFd<'a>>,
    /// The limit of open files before the guard raised its own.
    pub open_files: Option<Rlimit>,
    /// The nice value before the guard changed its own.
    pub niceness: Option<i32>,
    /// The pipe on which the new process reports a failure. A successful exec closes it.
    pub failure: &'a OwnedFd,
}

/// The step at which a start failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
enum ExecStep {
    Isolation = 1,
    Folder = 2,
    Exec = 3,
    Interpreter = 4,
    Limits = 5,
    User = 6,
    Hiding = 7,
}

impl PreparedProgram {
    /// Prepares a start order for exec. The error is a message for the operator. It says that the command is invalid,
    /// or that the child's user, resource limits or secrets cannot be set up.
    pub fn prepare(order: &StartOrder, output: &[OwnedFd]) -> Result<Self, String> {
        let name = order
            .command
            .first()
            .filter(|name| !name.is_empty())
            .ok_or("the command is empty")?;
        let mut environment = order.environment.clone();
        let confinement = PreparedConfinement::prepare(order, output, &mut environment)?;
        if order.confinement.is_container {
            environment = container::wrap_variables(environment);
        }
        let command = match order.confinement.expands_command {
            true => order
                .command
                .iter()
                .map(|word| expand(word, &environment))
                .collect::<Result<_, _>>()?,
            false => order.command.clone(),
        };
        let program = &command[0];
        let search_path = (!program.contains('/')).then(|| variable(&environment, b"PATH="));
        let candidates = match search_path {
            None => vec![text(program.as_bytes())?],
            Some(path) => candidates(path, program)?,
        };
        let search = search_path.map(|path| Search {
            path: String::from_utf8_lossy(path).into_owned(),
            node: String::from_utf8_lossy(variable(&order.environment, b"PANDO_NODE=")).into_owned(),
        });
        Ok(Self {
            name: name.clone(),
            candidates,
            search,
            arguments: texts(command.iter().map(String::as_bytes))?,
            environment: texts(environment.iter().map(Vec::as_slice))?,
            folder: text(&order.folder)?,
            make_folder: order.make_folder,
            confinement,
            is_probe: order.run.probe > 0,
            is_container: order.confinement.is_container,
            mark: marks::limit_of(variable(&order.environment, format!("{MARK_VARIABLE}=").as_bytes())),
        })
    }

    /// Executes the program, or reports the failure and exits. Call this only in a process that has just been forked.
    pub fn exec_or_exit(&self, setup: &ExecSetup<'_>) -> ! {
        let (step, error) = self.try_exec(setup);
        if step == ExecStep::Exec && error.raw_os_error() == Some(libc::ENOENT) {
            self.print_search_path();
        }
        let mut report = [step as u8; 5];
        report[1..].copy_from_slice(&error.raw_os_error().unwrap_or(libc::EIO).to_ne_bytes());
        let _ = rustix::io::write(setup.failure, &report);
        sys::exit_now(127)
    }

    fn try_exec(&self, setup: &ExecSetup<'_>) -> (ExecStep, io::Error) {
        marks::mark_this_process(self.mark);
        if let Err(error) = isolate(setup) {
            return (ExecStep::Isolation, error);
        }
        // Mark the inherited descriptors as close-on-exec before the child's resource limits apply. On older kernels
        // that requires opening a folder in `/proc`, which could fail under a low `open_files` limit.
        sys::close_descriptors_on_exec();
        // This needs a free descriptor too.
        if let Err(error) = self.confinement.hide_paths() {
            return (ExecStep::Hiding, error);
        }
        if let Err(error) = self.confinement.apply_limits() {
            return (ExecStep::Limits, error);
        }
        // The kernel clears the parent-death signal when the user changes, so it must be set again.
        if let Err(error) = self.confinement.become_user().and_then(|()| die_with(setup.parent)) {
            return (ExecStep::User, error);
        }
        if let Err(error) = self.enter_folder() {
            return (ExecStep::Folder, error);
        }
        self.confinement.apply_umask();
        sys::reset_signals();
        // Keep the pipe that reports start errors to the reaper open across this exec, if the child is a container.
        // Normally the exec closes the pipe, which tells the reaper that the start has succeeded. But here the exec
        // only starts the helper `pando-node container`, which reports the result itself.
        if self.is_container
            && let Err(error) = sys::pass_through_exec(setup.failure)
        {
            return (ExecStep::Isolation, error);
        }
        let mut worst = io::Error::from_raw_os_error(libc::ENOENT);
        for candidate in &self.candidates {
            let error = sys::exec(candidate, &self.arguments, &self.environment);
            match error.raw_os_error() {
                Some(libc::ENOENT) if Path::new(OsStr::from_bytes(candidate.as_bytes())).exists() => {
                    return (ExecStep::Interpreter, error);
                }
                Some(libc::ENOENT | libc::ENOTDIR) => {}
                // As in a shell, the search goes on, because a later folder of PATH may have an executable of this
                // name.
                Some(libc::EACCES) => worst = error,
                _ => return (ExecStep::Exec, error),
            }
        }
        (ExecStep::Exec, worst)
    }

    /// Writes the PATH in which the program was not found to the child's standard error, which the cluster stores with
    /// the exit. The PATH is left out of the error message, because it is long and that message appears in every status
    /// line about the child.
    fn print_search_path(&self) {
        if let Some(Search { path, node }) = &self.search {
            let line = format!("the PATH of {node}: {path}\n");
            let _ = rustix::io::write(rustix::stdio::stderr(), line.as_bytes());
        }
    }

    fn enter_folder(&self) -> io::Result<()> {
        let folder = Path::new(OsStr::from_bytes(self.folder.as_bytes()));
        let path = self.confinement.path_to(folder);
        // Call `mkdir` only if the folder is missing. On a frozen file system it blocks even if the folder exists, and
        // a health check that starts through this code would time out.
        if self.make_folder && !path.is_dir() {
            std::fs::create_dir_all(&path)?;
        }
        rustix::process::chdir(&path)?;
        if path != folder && !self.is_probe {
            warn_if_unreachable();
        }
        Ok(())
    }

    /// Turns the bytes that a failed [`PreparedProgram::exec_or_exit`] wrote to its pipe into an error message. Returns
    /// `None` if `report` is empty.
    pub fn failure(&self, report: &[u8]) -> Option<String> {
        let (step, errno) = report.split_first()?;
        if *step == container::FAILURE_TAG {
            return Some(format!(
                "the container cannot start: {}",
                String::from_utf8_lossy(errno)
            ));
        }
        let errno = i32::from_ne_bytes(errno.get(..4)?.try_into().ok()?);
        let error = io::Error::from_raw_os_error(errno);
        let name = quoted_if_needed(&self.name);
        let hint = shell_hint(&self.name);
        Some(if *step == ExecStep::Folder as u8 {
            format!(
                "cannot enter the working folder {}: {error}",
                quoted_if_needed(&self.folder.to_string_lossy())
            )
        } else if *step == ExecStep::Isolation as u8 {
            format!("cannot prepare the process of {name}: {error}")
        } else if *step == ExecStep::Limits as u8 {
            format!("cannot apply the limits of {name}: {error}")
        } else if *step == ExecStep::Hiding as u8 {
            format!("cannot confine {name}: {error}")
        } else if *step == ExecStep::User as u8 {
            format!("cannot change the user or group of {name}: {error}")
        } else if *step == ExecStep::Interpreter as u8 {
            format!("cannot run {name}: the interpreter that its first line or its format names does not exist")
        } else {
            match (errno, &self.search) {
                (libc::ENOENT, Some(search)) => {
                    format!("no program {:?} in the PATH of {}{hint}", self.name, search.node)
                }
                (libc::ENOENT, None) => format!("no such program: {name}{hint}"),
                (libc::ENOEXEC, _) => {
                    format!("cannot run {name}: not a program; a script begins with #! and its interpreter")
                }
                _ => format!("cannot run {name}: {error}"),
            }
        })
    }
}

/// Quotes and escapes a path if it contains spaces or characters that a terminal would not show as they are.
fn quoted_if_needed(path: &str) -> String {
    if path.bytes().all(|byte| byte.is_ascii_graphic()) {
        path.to_owned()
    } else {
        format!("{path:?}")
    }
}

/// Advice for a missing program whose name only a shell would understand. Empty for other names.
fn shell_hint(name: &str) -> String {
    let tokens: Vec<&str> = name.split_whitespace().collect();
    let expands = name.contains('$') || tokens.iter().any(|token| token.starts_with('~'));
    let sets_variable = tokens.first().is_some_and(|token| token.contains('='));
    let advice = if expands && tokens.len() == 1 {
        "~ and $NAME are not expanded, so write the whole path".to_owned()
    } else if sets_variable {
        "set variables with the key env".to_owned()
    } else if expands || name.contains(['|', '&', ';', '<', '>', '*', '`', '"', '\'', '\n']) {
        format!("write {:?}", ["sh", "-c", name])
    } else if !tokens.is_empty() && tokens != [name] {
        format!("write {tokens:?}")
    } else {
        return String::new();
    };
    format!("; no shell is involved: {advice}")
}

/// Warns if the child's user cannot reach the working folder by its absolute path. Many programs turn relative paths
/// into absolute ones, and their own error would not say why those fail.
fn warn_if_unreachable() {
    let Ok(folder) = std::env::current_dir() else { return };
    if let Some(closed) = folder
        .ancestors()
        .find(|above| above.exists())
        .filter(|above| *above != folder)
    {
        let warning =
            format!("pando: this user may not enter {closed:?}, so only relative paths reach the working folder\n");
        let _ = rustix::io::write(rustix::stdio::stderr(), warning.as_bytes());
    }
}

fn die_with(parent: Pid) -> io::Result<()> {
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
    // If the parent died before the death signal was set, that signal never comes, so exit now.
    if rustix::process::getppid() != Some(parent) {
        sys::exit_now(127);
    }
    Ok(())
}

/// Makes this process die with its parent, and resets the settings that it must not inherit from the guard.
fn isolate(setup: &ExecSetup<'_>) -> io::Result<()> {
    die_with(setup.parent)?;
    // Give the run its own process group, to which the reaper sends signals.
    //
    // Do not call `setsid`. Linux may share the processor equally between Unix sessions, so many children with a
    // session each could starve the node. The run stays in the guard's session, which has no terminal.
    // Only a task with a terminal needs a session, through which Ctrl-C reaches it.
    match setup.stdin.filter(IsTerminal::is_terminal) {
        Some(terminal) => rustix::process::setsid().and_then(|_| rustix::process::ioctl_tiocsctty(terminal))?,
        None => rustix::process::setpgid(None, None)?,
    }
    // Errors of the next three calls are ignored, because a container may forbid them.
    let _ = std::fs::write("/proc/self/oom_score_adj", OOM_SCORE);
    if let Some(niceness) = setup.niceness {
        let _ = rustix::process::setpriority_process(None, niceness);
    }
    if let Some(limit) = setup.open_files {
        let _ = rustix::process::setrlimit(Resource::Nofile, limit);
    }
    rustix::stdio::dup2_stdin(setup.stdin.unwrap_or(setup.null.as_fd()))?;
    match setup.stdout {
        Some(stdout) => rustix::stdio::dup2_stdout(stdout)?,
        None => rustix::stdio::dup2_stdout(setup.null)?,
    }
    match setup.stderr {
        Some(stderr) => rustix::stdio::dup2_stderr(stderr)?,
        None => rustix::stdio::dup2_stderr(setup.null)?,
    }
    Ok(())
}

/// The value of a variable, or nothing if it is not set. `prefix` is its name followed by `=`.
pub(crate) fn variable<'e>(environment: &'e [Vec<u8>], prefix: &[u8]) -> &'e [u8] {
    environment
        .iter()
        .find_map(|entry| entry.strip_prefix(prefix))
        .unwrap_or_default()
}

/// Replaces the variables in one word of a command. A value that is not UTF-8 counts as missing.
fn expand(word: &str, environment: &[Vec<u8>]) -> Result<String, String> {
    expand_variables(word, |name| {
        environment
            .iter()
            .find_map(|entry| str::from_utf8(entry).ok()?.strip_prefix(name)?.strip_prefix('='))
    })
}

fn candidates(path: &[u8], name: &str) -> Result<Vec<CString>, String> {
    // Skip empty entries of PATH. They stand for the working folder, where the child's own files could be mistaken for
    // the program.
    let folders = path.split(|byte| *byte == b':').filter(|folder| !folder.is_empty());
    folders
        .map(|folder| text(Path::new(OsStr::from_bytes(folder)).join(name).as_os_str().as_bytes()))
        .collect()
}

fn texts<'b>(all: impl Iterator<Item = &'b [u8]>) -> Result<Strings, String> {
    all.map(text).collect::<Result<_, _>>().map(Strings::new)
}

fn text(bytes: &[u8]) -> Result<CString, String> {
    CString::new(bytes).map_err(|_| format!("{:?} holds a NUL character", String::from_utf8_lossy(bytes)))
}
