//! Sets up the node's own log, which the variable `PANDO_LOG` filters.

mod backlog;

use std::io::{self, Write};
use std::time::Duration;

use pando_node_guard::journal;
use tracing::{Level, Metadata};
use tracing_subscriber::filter::{Directive, LevelFilter};
use tracing_subscriber::fmt::MakeWriter;

use self::backlog::Backlog;

/// Standard error belongs to the whole process, and so do the lines that wait for it.
static BACKLOG: Backlog = Backlog::new();
/// How long the end of the process waits for the last lines.
const FLUSH_LIMIT: Duration = Duration::from_secs(2);

/// The default filter. openraft would warn about each heartbeat that a voter misses, twenty times a second.
const DEFAULT: &str = "info,openraft=error,chunked_wal=warn,raft_log=warn,quinn=warn";

/// A word that begins like one of these is a module. Any other single word is meant as a level.
const MODULES: [&str; 6] = ["pando", "openraft", "chunked_wal", "raft_log", "quinn", "rustls"];

/// The crates of the node, without `pando_node_`. The log names a module after its crate, and a filter may leave that out.
const CRATES: [&str; 7] = ["api", "consensus", "frontends", "guard", "host", "runner", "telemetry"];

/// Calls [`flush`] when it is dropped.
#[must_use]
pub struct FlushOnDrop(());

impl Drop for FlushOnDrop {
    fn drop(&mut self) {
        flush();
    }
}

/// Starts writing the log to standard error. Calls `warn` for each part of `PANDO_LOG` that it ignores.
///
/// Standard error may be a file on a frozen disk, or a pipe that nobody reads. A thread of its own therefore does the writing.
#[expect(clippy::disallowed_methods, reason = "on a thread of its own")]
pub fn start(warn: impl Fn(String)) -> FlushOnDrop {
    let filter = filter(&std::env::var("PANDO_LOG").unwrap_or_default(), &warn);
    pando_node_guard::sys::use_one_c_heap();
    let thread = std::thread::Builder::new().name("pando-stderr".into());
    if let Err(error) = thread.spawn(|| BACKLOG.copy_to(io::stderr())) {
        warn(format!(
            "the node logs nothing, because it cannot start a thread: {error}"
        ));
    }
    let logging = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(LineWriter(Level::INFO))
        .with_ansi(false);
    // Otherwise a line that cannot be formatted is reported with `eprintln!`, which may block or panic.
    logging.log_internal_errors(false).init();
    FlushOnDrop(())
}

/// Adds the lines of one level to the backlog, each with its priority for the journal.
struct LineWriter(Level);

impl MakeWriter<'_> for LineWriter {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        Self(self.0)
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> Self {
        Self(*event.level())
    }
}

impl Write for LineWriter {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        let priority = journal::priority(self.0).as_bytes();
        let lines = text
            .split_inclusive(|byte| *byte == b'\n')
            .flat_map(|line| [priority, line]);
        (&BACKLOG)
            .write_all(&lines.collect::<Vec<_>>().concat())
            .map(|()| text.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Waits until all logged lines are written, for at most [`FLUSH_LIMIT`]. Call it before the process ends or is replaced.
pub fn flush() {
    BACKLOG.wait_until_empty(FLUSH_LIMIT);
}

/// Only a level replaces the default filter, so no other value can switch the log off.
fn filter(wanted: &str, warn: impl Fn(String)) -> String {
    let mut directives = vec![DEFAULT.to_owned()];
    for part in wanted.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        let names_module = part.contains(['=', ':', '[']) || MODULES.iter().any(|module| part.starts_with(module));
        if part.parse::<LevelFilter>().is_ok() {
            directives[0] = part.to_owned();
        } else if names_module && part.parse::<Directive>().is_ok() {
            directives.push(part.to_owned());
            if let Some(module) = part.strip_prefix("pando_node::") {
                directives.push(format!("pando_node_{module}"));
                directives.extend(CRATES.map(|name| format!("pando_node_{name}::{module}")));
            }
        } else {
            warn(format!(
                "PANDO_LOG: {part:?} is ignored: expected error, warn, info, debug, trace, off or MODULE=LEVEL"
            ));
        }
    }
    directives.join(",")
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use super::*;

    #[derive(Clone, Default)]
    struct Written(Arc<Mutex<Vec<u8>>>);

    impl Write for Written {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().write(bytes)
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// The messages that pass the filter `wanted`.
    fn logged(wanted: &str, log: impl FnOnce()) -> Vec<String> {
        let written = Written::default();
        let writer = written.clone();
        let subscriber = tracing_subscriber::fmt()
            .with_env_filter(filter(wanted, |why| panic!("{why}")))
            .with_writer(move || writer.clone())
            .with_ansi(false)
            .finish();
        tracing::subscriber::with_default(subscriber, log);
        let text = String::from_utf8(written.0.lock().unwrap().clone()).unwrap();
        text.lines()
            .map(|line| line.rsplit(": ").next().unwrap().to_owned())
            .collect()
    }

    #[test]
    fn a_filter_finds_a_module_in_any_crate_of_the_node() {
        let log = || {
            tracing::debug!(target: "pando_node_consensus::raft::members", "raft");
            tracing::debug!(target: "pando_node_consensus::storage", "storage");
            tracing::debug!(target: "pando_node_runner::session", "runner");
        };
        assert_eq!(
            logged("pando_node_consensus::raft=debug,pando_node_runner::session=debug", log),
            ["raft", "runner"]
        );
        assert_eq!(logged("pando_node=debug", log), ["raft", "storage", "runner"]);
    }

    #[test]
    fn a_voter_that_is_down_does_not_fill_the_log_with_its_missed_heartbeats() {
        let lines = logged("", || {
            tracing::warn!(target: "openraft::core::heartbeat::worker", "failed to send a heartbeat");
            tracing::info!(target: "chunked_wal::file_lock", "lock acquired");
            tracing::error!(target: "openraft::core::raft_core", "raft stops");
            tracing::info!(target: "pando_node::node", "the node starts");
        });
        assert_eq!(lines, ["raft stops", "the node starts"]);
    }
}
