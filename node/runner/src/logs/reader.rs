//! Reads the logs that a request asks for, and merges them by time. The lines of one log keep their order.
//!
//! The reader works in rounds. A round reads each log up to the end that it had when the round began. If the request
//! has `follow`, a new round begins after each one, and also finds the logs of new children.
#![expect(clippy::disallowed_methods, reason = "the lint checks the callers of `LogReader`")]

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};
use std::path::{Path as FilePath, PathBuf};
use std::time::Duration;
use std::{fs, io};

use pando_node_host::peer::PeerItem;
use pando_protocol::ids::{NodeName, Path};
use pando_protocol::logs::LogRequest;
use pando_spec_file::task_path;

use super::cursor::{LogCursor, LogRemark};
use super::{TASK_MARK, log_folder};

/// The most logs that a reader keeps open at once, each with a read buffer. Any further logs are opened again for each
/// read.
const OPEN_LOGS: usize = 16;
/// One call of `next_block` stops collecting lines once they take this much memory.
const BLOCK_BYTES: usize = 64 << 10;
/// How often the logs are checked for new lines if the request has `follow` set.
const POLL: Duration = Duration::from_millis(50);
/// The interval for polling for new lines grows by this much for each log that is followed, so that following a large
/// tree stays cheap.
const POLL_PER_LOG: Duration = Duration::from_micros(500);

/// Reads logs from old to new, one block at a time. All its calls block the thread.
#[derive(Debug)]
pub struct LogReader {
    data: PathBuf,
    node: NodeName,
    request: LogRequest,
    logs: Vec<(Path, LogCursor)>,
    known: BTreeSet<Path>,
    /// The logs with unread lines, by the time of their next line.
    waiting: BinaryHeap<Reverse<(Duration, usize)>>,
    open: BTreeSet<usize>,
    /// The logs that were refused.
    hidden: BTreeSet<usize>,
    items: Vec<PeerItem>,
}

impl LogReader {
    /// Finds the first line to read in each log. The first item is [`PeerItem::Start`]. Fails if the folders of the
    /// logs cannot be listed. A log that cannot be read gives a [`PeerItem::Missing`] instead of an error.
    pub fn open(data: &FilePath, node: NodeName, mut request: LogRequest) -> io::Result<Self> {
        let (tail, all_from, resumed) = match request.options.resume.take() {
            Some(mut resume) => (resume.tail, Some(resume.began), resume.positions.remove(&node)),
            None => (request.tail, None, None),
        };
        let span = (request.options.since, request.options.until);
        let is_resumed = resumed.is_some();
        let (logs, known, waiting, open, hidden, items) = Default::default();
        let mut reader = Self {
            data: data.into(),
            node,
            request,
            logs,
            known,
            waiting,
            open,
            hidden,
            items,
        };
        let mut positions = resumed.unwrap_or_default();
        reader.discover(reader.request.path.clone())?;
        for index in 0..reader.logs.len() {
            let (path, cursor) = &mut reader.logs[index];
            cursor.position = positions.get(path).copied();
            let found = if is_resumed {
                cursor.refresh()
            } else {
                cursor.seek(tail, span, all_from)
            };
            positions.extend(cursor.position.map(|position| (path.clone(), position)));
            reader.queue(index, found);
        }
        reader.items.insert(0, PeerItem::Start(positions));
        Ok(reader)
    }

    /// How long to wait before reading again if there were no new lines, or `None` if the request does not follow the
    /// logs.
    pub fn poll_interval(&self) -> Option<Duration> {
        self.request
            .follow
            .then(|| POLL + POLL_PER_LOG * self.logs.len() as u32)
    }

    /// Reads the next batch of log lines and notices. A batch is never empty, and `None` means that there is nothing
    /// more for now.
    pub fn next_block(&mut self) -> io::Result<Option<Vec<PeerItem>>> {
        if self.request.follow && self.waiting.is_empty() {
            self.begin_round()?;
        }
        let mut bytes = 0;
        while bytes < BLOCK_BYTES
            && let Some(Reverse((_, index))) = self.waiting.pop()
        {
            let read = self.take_lines(index, &mut bytes);
            self.queue(index, read);
        }
        Ok(Some(std::mem::take(&mut self.items)).filter(|items| !items.is_empty()))
    }

    fn begin_round(&mut self) -> io::Result<()> {
        // Stop filtering lines by the request's `since` time, because all further lines are new. If the system clock
        // were set back, new lines could look older than `since`, and the filter would hide them.
        self.request.options.since = None;
        self.discover(self.request.path.clone())?;
        for index in 0..self.logs.len() {
            let refreshed = self.logs[index].1.refresh();
            self.queue(index, refreshed);
        }
        Ok(())
    }

    /// Adds the logs at and below `path` that are not known yet.
    fn discover(&mut self, path: Path) -> io::Result<()> {
        let folder = log_folder(&self.data, &path);
        if self.known.insert(path.clone()) {
            self.logs.push((path.clone(), LogCursor::new(folder.clone(), None)));
        }
        if !self.request.options.recursive {
            return Ok(());
        }
        let entries = match fs::read_dir(folder) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            entries => entries?,
        };
        for entry in entries {
            let entry = entry?;
            if entry.file_type().is_ok_and(|kind| kind.is_dir())
                && let Ok(child) = format!("{path}/{}", entry.file_name().display()).parse()
            {
                self.discover(child)?;
            }
        }
        Ok(())
    }

    /// Moves lines from the log at `index` into `self.items`, and adds their size to `bytes`. It stops when another log
    /// has an older line, or when `bytes` reaches `BLOCK_BYTES`.
    fn take_lines(&mut self, index: usize, bytes: &mut usize) -> io::Result<()> {
        let until = self.waiting.peek().map(|Reverse((at, _))| *at);
        while let Some(mut line) = self.logs[index].1.next_line(&self.node)? {
            self.pass_on_remarks(index);
            let (path, cursor) = &mut self.logs[index];
            if Some(line.at) >= self.request.options.since {
                line.path = (*path != self.request.path).then(|| path.clone());
                *bytes += line.line.len() + path.as_str().len() + size_of::<PeerItem>();
                self.items.push(PeerItem::Line(line));
            }
            if *bytes >= BLOCK_BYTES || (until.is_some() && cursor.next_time()? > until) {
                break;
            }
        }
        Ok(())
    }

    /// Puts the log at `index` into `self.waiting` if it has more lines. `last_step` is the result of the previous
    /// operation on that log. After an error the log is not queued, and the user gets a notice.
    fn queue(&mut self, index: usize, last_step: io::Result<()>) {
        let (path, cursor) = &mut self.logs[index];
        match last_step.and_then(|()| cursor.next_time()) {
            // A task may start after the request, so this is checked whenever there is a line.
            Ok(Some(_)) if self.request.options.hides_tasks && is_of_task(&self.data, path) => {
                cursor.finish();
                if self.hidden.insert(index) {
                    self.items.push(PeerItem::Missing(format!(
                        "{path} is a task, so only an admin may read its log"
                    )));
                }
            }
            Ok(Some(at)) => {
                self.waiting.push(Reverse((at, index)));
                if self.open.len() < OPEN_LOGS {
                    self.open.insert(index);
                } else if !self.open.contains(&index) {
                    cursor.close();
                }
            }
            ended => {
                cursor.remarks.extend(ended.err().map(LogRemark::Unreadable));
                cursor.finish();
                self.open.remove(&index);
            }
        }
        self.pass_on_remarks(index);
    }

    fn pass_on_remarks(&mut self, index: usize) {
        let (path, cursor) = &mut self.logs[index];
        for remark in std::mem::take(&mut cursor.remarks) {
            let log = format!("the log of {path} on {}", self.node);
            self.items.push(match remark {
                LogRemark::BeyondRetention => PeerItem::Note(format!("older lines of {log} are no longer kept")),
                LogRemark::Overtaken(bytes) => PeerItem::Missing(format!(
                    "lines are missing here: {bytes} bytes of {log} were deleted before they were read"
                )),
                LogRemark::Removed => {
                    PeerItem::Missing(format!("lines may be missing here: {log} was removed or truncated"))
                }
                LogRemark::Unwritten(lines) => PeerItem::Note(format!(
                    "{lines} lines are missing at the end of {log}: the disk was full or too slow"
                )),
                LogRemark::Unreadable(error) => PeerItem::Missing(format!("{log} cannot be read: {error}")),
            });
        }
    }
}

/// Older releases left no mark, but `pando run` has always named its tree `run-` and twelve hexadecimal digits.
fn is_of_task(data: &FilePath, path: &Path) -> bool {
    let tree = path.tree();
    let is_random = |digits: &str| digits.len() == 12 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    *path == task_path(&tree)
        && (tree.as_str().strip_prefix("run-").is_some_and(is_random)
            || log_folder(data, path).join(TASK_MARK).exists())
}
