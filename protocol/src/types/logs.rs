//! Defines which log lines a client asks for, and how a broken stream resumes without gaps or repetitions.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::time::Duration;

use crate::types::ids::{Incarnation, NodeName, Path};
pub use crate::types::message::logs::{LogPosition, LogPositions, LogReadOptions, LogResume};
use crate::types::message::{Call, Item, LogLine};

/// The text that is shown after an incomplete log line, whose rest follows later.
pub const CONTINUES_MARK: &str = " [line continues]";
/// The least number of recent log lines to request when a broken stream is resumed. An older node cannot continue at an
/// exact position, so it sends these lines, and the client drops those that it already has.
const OVERLAP: u32 = 1_000;

/// The fields of [`Call::Logs`] as one value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogRequest {
    /// The child or supervisor.
    pub path: Path,
    /// The number of lines from the end of each log.
    pub tail: u32,
    /// Whether new lines are sent as they are written.
    pub follow: bool,
    /// Further options.
    pub options: LogReadOptions,
}

impl LogRequest {
    /// Builds a request for the log lines of the members at and below `path`. `tail` is the number of lines from the
    /// end of each log. Without it, the request asks for all lines since `since`, or for the last 100 if that is `None`
    /// too.
    pub fn below(path: Path, tail: Option<u32>, follow: bool, since: Option<Duration>) -> Self {
        let tail = tail.unwrap_or(if since.is_some() { u32::MAX } else { 100 });
        Self {
            path,
            tail,
            follow,
            options: LogReadOptions {
                since,
                recursive: true,
                ..LogReadOptions::default()
            },
        }
    }
}

impl From<LogRequest> for Call {
    fn from(
        LogRequest {
            path,
            tail,
            follow,
            options,
        }: LogRequest,
    ) -> Self {
        Self::Logs {
            path,
            tail,
            follow,
            options: Some(options),
        }
    }
}

/// Remembers how far a stream has come.
#[derive(Debug)]
pub struct LogProgress {
    request: LogRequest,
    resume: LogResume,
    has_resumed: bool,
    /// The last log line received from each node. If an older node cannot resume at an exact position, this line shows
    /// which of the lines that it sends again are duplicates.
    last: BTreeMap<NodeName, LastLine>,
    /// For each node that may repeat log lines after a reconnect, the last line that was received before the break.
    repeated: BTreeMap<NodeName, LastLine>,
}

#[derive(Debug, Clone, Copy, Default)]
struct LastLine {
    written: (Incarnation, Duration),
    /// The number of lines of that millisecond.
    count: u64,
    /// Whether this node has sent a log line since the client reconnected. The client checks only the first such line,
    /// to see whether lines were missed while it was disconnected.
    overlaps: bool,
}

impl LogProgress {
    /// Starts to track a stream of log lines. `began` is the stream's start time, since the Unix epoch.
    pub fn new(request: LogRequest, began: Duration) -> Self {
        let first = LogResume {
            positions: BTreeMap::new(),
            began,
            tail: request.tail,
        };
        let resume = request.options.resume.clone().unwrap_or(first);
        Self {
            request,
            resume,
            has_resumed: false,
            last: BTreeMap::new(),
            repeated: BTreeMap::new(),
        }
    }

    /// The request that opens the log stream. Set `again` after a broken connection, to ask for the lines that have not
    /// arrived yet.
    pub fn request(&mut self, again: bool) -> LogRequest {
        let mut request = self.request.clone();
        if again {
            self.has_resumed = true;
            self.repeated = self.last.clone();
            request.tail = request.tail.max(OVERLAP);
            request.options.resume = Some(self.resume.clone());
        }
        request
    }

    /// The position from which the log stream would resume if its connection broke now.
    pub fn position(&self) -> &LogResume {
        &self.resume
    }

    /// Records an item of the log stream, and appends it to `new`. A line is dropped instead if it is a duplicate, or
    /// older than the request asked for.
    pub fn receive(&mut self, item: Item, new: &mut Vec<Item>) {
        match &item {
            Item::LogStart { node, positions } => {
                let had_positions = self.resume.positions.insert(node.clone(), positions.clone()).is_some();
                if had_positions {
                    self.repeated.remove(node);
                }
            }
            Item::Log(line) => {
                self.advance(line);
                // Older nodes ignore `until`.
                let is_too_new = self.request.options.until.is_some_and(|until| line.at > until);
                if self.is_repeated(line, new) || self.is_too_old(line) || is_too_new {
                    return;
                }
                let last = self.last.entry(line.node.clone()).or_default();
                let written = (line.incarnation, line.at);
                last.count = if last.written == written { last.count + 1 } else { 1 };
                last.written = written;
            }
            Item::Event(_) | Item::Failed(_) | Item::Note(_) | Item::Backup(_) => {}
        }
        new.push(item);
    }

    fn advance(&mut self, line: &LogLine) {
        match (line.position, self.resume.positions.get_mut(&line.node)) {
            (Some(position), Some(positions)) => {
                positions.insert(line.path.as_ref().unwrap_or(&self.request.path).clone(), position);
            }
            _ => _ = self.resume.positions.remove(&line.node),
        }
    }

    /// Whether a line is older than the request asked for. Older nodes ignore the option `since`, so the client has to
    /// filter their lines.
    fn is_too_old(&self, line: &LogLine) -> bool {
        let only_new = self.has_resumed && self.resume.tail == 0 && !self.last.contains_key(&line.node);
        let oldest = self.request.options.since.max(only_new.then_some(self.resume.began));
        line.position.is_none() && Some(line.at) < oldest
    }

    fn is_repeated(&mut self, line: &LogLine, notes: &mut Vec<Item>) -> bool {
        let Some(last) = self.repeated.get_mut(&line.node) else {
            return false;
        };
        let order = (line.incarnation, line.at).cmp(&last.written);
        if !std::mem::replace(&mut last.overlaps, true) && order.is_ge() {
            notes.push(Item::Note(format!(
                "lines of {} may be missing here: the connection was lost",
                line.node
            )));
        }
        match order {
            Ordering::Less => {}
            Ordering::Equal if last.count > 1 => last.count -= 1,
            Ordering::Equal | Ordering::Greater => _ = self.repeated.remove(&line.node),
        }
        order.is_le()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn progress() -> LogProgress {
        let request = LogRequest {
            path: "/t/a".parse().unwrap(),
            tail: 9,
            follow: true,
            options: LogReadOptions::default(),
        };
        LogProgress::new(request, Duration::ZERO)
    }

    fn line(at: u64, offset: Option<u64>) -> Item {
        Item::Log(LogLine {
            node: "n1".parse().unwrap(),
            incarnation: Incarnation(1),
            at: Duration::from_millis(at),
            is_stderr: false,
            line: String::new(),
            path: None,
            continues: false,
            position: offset.map(|offset| LogPosition { series: 1, offset }),
        })
    }

    fn receive(progress: &mut LogProgress, items: &[Item]) -> Vec<Item> {
        let mut new = Vec::new();
        items.iter().for_each(|item| progress.receive(item.clone(), &mut new));
        new
    }

    #[test]
    fn a_stream_resumes_by_position_even_if_the_clock_went_back() {
        let mut progress = progress();
        let node = "n1".parse::<NodeName>().unwrap();
        let start = |positions| Item::LogStart {
            node: node.clone(),
            positions,
        };
        receive(&mut progress, &[start(LogPositions::new()), line(50, Some(10))]);
        let positions = progress
            .request(true)
            .options
            .resume
            .unwrap()
            .positions
            .remove(&node)
            .unwrap();
        assert_eq!(
            positions.values().map(|position| position.offset).collect::<Vec<_>>(),
            [10]
        );
        let items = [start(positions), line(50, Some(20)), line(3, Some(30))];
        assert_eq!(receive(&mut progress, &items), items);
    }

    #[test]
    fn lines_of_an_older_node_come_once_and_a_possible_gap_is_named() {
        let lines = |times: &[u64]| times.iter().map(|at| line(*at, None)).collect::<Vec<_>>();
        let mut progress = progress();
        receive(&mut progress, &lines(&[4, 5, 5]));
        progress.request(true);
        assert_eq!(receive(&mut progress, &lines(&[4, 5, 5, 5, 1])), lines(&[5, 1]));
        progress.request(true);
        assert!(matches!(
            receive(&mut progress, &lines(&[9]))[..],
            [Item::Note(_), Item::Log(_)]
        ));
    }
}
