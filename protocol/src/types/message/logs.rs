//! Defines the options and positions in requests for logs.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::types::codec::table as added;
use crate::types::ids::{NodeName, Path};

/// A place in the log of one child on one node. It does not depend on the clock, and rotation does not change it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogPosition {
    /// Identifies an unbroken sequence of rotated log files. A new sequence begins if somebody removes or empties the
    /// newest file.
    pub series: u32,
    /// The number of bytes since the start of the log files that `series` identifies.
    pub offset: u64,
}

/// How far each log of one node has been read. A log that is not listed is read from its start.
pub type LogPositions = BTreeMap<Path, LogPosition>;

/// Options for reading logs with [`Call::Logs`](super::Call::Logs). A client that sends them also gets
/// [`Item::LogStart`](super::Item::LogStart) items, whose positions let it resume a broken stream.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogReadOptions {
    /// Leaves out stored lines from before this time, counted from the Unix epoch.
    pub since: Option<Duration>,
    /// Includes the children below the path.
    pub recursive: bool,
    /// Set if the request continues a stream that broke.
    pub resume: Option<LogResume>,
    /// Asks only this node.
    #[serde(default, with = "added::LogNode")]
    pub node: Option<NodeName>,
    /// Leaves out lines from after this time, counted from the Unix epoch. The tail then ends at this time.
    #[serde(default, with = "added::LogUntil")]
    pub until: Option<Duration>,
    /// Leaves out the logs of tasks. A node sets this for each caller who may not run tasks.
    #[serde(default, with = "added::LogHidesTasks")]
    pub hides_tasks: bool,
}

/// The point at which a broken stream of log lines continues.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogResume {
    /// How far the client has read the logs of each node that answered before the stream broke.
    pub positions: BTreeMap<NodeName, LogPositions>,
    /// When the client began to follow the logs. A node that had not answered before the stream broke has no entry in
    /// `positions`, so it sends all lines since this time.
    pub began: Duration,
    /// The number of recent lines that the original request asked for. A node that had not answered before the stream
    /// broke has no entry in `positions`, so it sends at least this many lines.
    pub tail: u32,
}
