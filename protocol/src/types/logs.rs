//! Defines which log lines a client asks for, and how a broken stream resumes without gaps or repetitions.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::types::ids::Path;
pub use crate::types::message::logs::{LogPosition, LogPositions, LogReadOptions, LogResume};
use crate::types::message::{Call, Item, LogLine};

/// The text that is shown after an incomplete log line, whose rest follows later.
pub const CONTINUES_MARK: &str = " [line continues]";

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
        Self { request, resume }
    }

    /// The request that opens the log stream. Set `again` after a broken connection, to ask for the lines that have not
    /// arrived yet.
    pub fn request(&self, again: bool) -> LogRequest {
        let mut request = self.request.clone();
        if again {
            request.options.resume = Some(self.resume.clone());
        }
        request
    }

    /// The position from which the log stream would resume if its connection broke now.
    pub fn position(&self) -> &LogResume {
        &self.resume
    }

    /// Records an item of the log stream.
    pub fn receive(&mut self, item: &Item) {
        match item {
            Item::LogStart { node, positions } => _ = self.resume.positions.insert(node.clone(), positions.clone()),
            Item::Log(line) => self.advance(line),
            Item::Event(_) | Item::Failed(_) | Item::Note(_) | Item::Backup(_) => {}
        }
    }

    fn advance(&mut self, line: &LogLine) {
        if let (Some(position), Some(positions)) = (line.position, self.resume.positions.get_mut(&line.node)) {
            positions.insert(line.path.as_ref().unwrap_or(&self.request.path).clone(), position);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::ids::{Incarnation, NodeName};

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

    #[test]
    fn a_stream_resumes_by_position_even_if_the_clock_went_back() {
        let mut progress = progress();
        let node = "n1".parse::<NodeName>().unwrap();
        let start = |positions| Item::LogStart {
            node: node.clone(),
            positions,
        };
        progress.receive(&start(LogPositions::new()));
        progress.receive(&line(50, Some(5)));
        progress.receive(&line(3, Some(10)));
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
    }
}
