//! What nodes ask each other besides Raft: to do as leader, or to do something with what runs on them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pando_node_telemetry::trends::{NodeSample, TrendRecord};
use pando_protocol::added;
use pando_protocol::files::{Checksum, ChildFile};
use pando_protocol::ids::{Incarnation, NodeName, Path};
use pando_protocol::live::LiveRun;
use pando_protocol::logs::{LogPositions, LogReadOptions};
use pando_protocol::message::{Answer, Call, Channel, LogLine, Query};
use pando_protocol::service::UnservedAddress;
use pando_protocol::spec::{ProcessSpec, Signal};
use pando_protocol::trouble::Trouble;
use serde::{Deserialize, Serialize};

use crate::memory::Capacity;
use crate::transport::{Lane, Peers};

/// One request between nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PeerCall {
    /// Answer a client's call as the leader; [`PeerAnswer::NotLeader`] otherwise, never forwarded again.
    Lead(Call),
    /// Send a signal to what runs on you.
    Signal {
        /// The child.
        path: Path,
        /// The signal.
        signal: Signal,
    },
    /// Stream what a child wrote on you: [`PeerItem`]s.
    Logs {
        /// The child.
        path: Path,
        /// The last so many lines.
        tail: u32,
        /// Whether to go on with new ones.
        follow: bool,
        /// Further options. A node that sends none gets only [`PeerItem::Line`] and [`PeerItem::Failed`].
        #[serde(default, with = "added::LogPeerOptions")]
        options: Option<LogReadOptions>,
    },
    /// Say how large a state you can hold. Nodes of the first release do not answer this.
    Capacity,
    /// Store, read or download a file.
    Files(PeerFileCall),
    /// Send SIGHUP to what runs on you, if it handles that.
    Reload(Path),
    /// Say what your runs report about themselves.
    Live {
        /// Only the runs at and below this path.
        below: Option<Path>,
        /// Whether to measure their memory and CPU.
        with_usage: bool,
    },
    /// Check the program that is installed on your machine. The answer is a [`PeerAnswer::Led`].
    Upgrade {
        /// Whether to restart with it.
        restart: bool,
        /// Whether to restart even without a majority.
        force: bool,
    },
    /// Say which ports your runs have.
    Ports,
    /// Say on which service addresses you cannot listen.
    Unserved,
    /// Say whether you are about to stop or restart.
    IsLeaving,
    /// Say what your wall clock shows.
    Clock,
    /// These are all troubles that I see now.
    Troubles(Vec<Trouble>),
    /// Feed the input of a task that runs on you, or take its output. The answer is a [`PeerAnswer::Led`].
    Task(pando_protocol::task_streams::TaskCall),
    /// As the leader, say when asked messages end. The caller goes on to send `(u64, AwaitedReply)`s. Each gets one
    /// `(u64, Option<Asked>)` with the same number. `None` tells the caller to read the outcome itself.
    Replies,
    /// Show your certificate, after you have installed this new one. The answer is a [`PeerAnswer::Led`].
    Certificate(Option<String>),
    /// This is what my machine and my children use now. The answer is [`PeerAnswer::Noted`].
    Sample(NodeSample),
    /// As a voter, send your samples of the last hour.
    Trends,
}

/// A message whose sender waits for its reply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AwaitedReply {
    /// Its mailbox.
    pub of: Path,
    /// Its number there.
    pub number: u64,
    /// The name for which the reply is kept.
    pub by: NodeName,
}

/// The answer to a [`PeerCall`] with one answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PeerAnswer {
    /// The leader's answer.
    Led(Answer),
    /// The node does not lead.
    NotLeader,
    /// The signal was sent.
    Signalled {
        /// The run.
        incarnation: Incarnation,
        /// Its main process.
        pid: u32,
    },
    /// It was not; why.
    NotSignalled(String),
    /// The node lost leadership, or gave up, on the way: the call may or may not have been acted on.
    Lost,
    /// How large a state the node can hold.
    Capacity(Capacity),
    /// The answer to [`PeerCall::Files`].
    Files(PeerFileAnswer),
    /// The status and the resource usage of runs.
    Live(Vec<(Incarnation, LiveRun)>),
    /// The ports of runs.
    Ports(Vec<(Incarnation, PortNumbers)>),
    /// The service addresses on which the node cannot listen.
    Unserved(Vec<UnservedAddress>),
    /// The answer to [`PeerCall::IsLeaving`].
    IsLeaving(bool),
    /// Milliseconds since the Unix epoch.
    Clock(u64),
    /// The answer to [`PeerCall::Troubles`].
    Noted,
    /// The answer to [`PeerCall::Trends`].
    Trends(TrendRecord),
}

/// What one node asks another about files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PeerFileCall {
    /// Asks which of these files the node stores. It keeps them for at least another hour.
    Has(BTreeSet<Checksum>),
    /// Stores a file durably.
    Put(Bytes),
    /// Reads a stored file.
    Get(Checksum),
    /// Downloads a file into the cache. If that takes long, the node answers early and continues.
    Download(ChildFile),
    /// Gets and unpacks all files of a process. The answer names one of them once all are there, and is early otherwise.
    Prepare(Arc<ProcessSpec>),
}

/// The answer to a [`PeerFileCall`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PeerFileAnswer {
    /// The node has these of the files now.
    Has(BTreeSet<Checksum>),
    /// The content of the file.
    Content(Bytes),
    /// Why the node failed.
    Failed(String),
}

/// The numbers of a run's ports, by name.
pub type PortNumbers = BTreeMap<String, u16>;

/// One item of a stream between nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PeerItem {
    /// A line.
    Line(LogLine),
    /// The stream cannot go on; why.
    Failed(String),
    /// The position before the first line of each log. This is the first item.
    Start(LogPositions),
    /// Says which of the requested lines cannot be sent. The stream continues.
    Missing(String),
    /// A remark for the user.
    Note(String),
}

impl Peers {
    /// Sends a call with one answer to the node `name` at `address` (`host:port`).
    ///
    /// # Errors
    /// [`io::ErrorKind::ConnectionRefused`] if nothing was sent. After any other error, such as
    /// [`io::ErrorKind::TimedOut`] after `limit`, the node may have acted on the call.
    pub async fn ask(
        &self,
        name: &NodeName,
        address: &str,
        call: &PeerCall,
        limit: Duration,
    ) -> io::Result<PeerAnswer> {
        // Nodes ask these all the time. They are short, so they need no connection of their own that would have to be kept alive.
        let is_routine = matches!(
            call,
            PeerCall::Capacity
                | PeerCall::Clock
                | PeerCall::Sample(_)
                | PeerCall::Lead(Call::Read { query: Query::Cluster, .. })
        );
        let lane = match call {
            _ if is_routine => Lane::Session,
            PeerCall::Task(_) | PeerCall::Trends | PeerCall::Files(PeerFileCall::Put(_) | PeerFileCall::Get(_)) => {
                Lane::Bulk
            }
            _ => Lane::Call,
        };
        self.call(lane, Channel::Peer, name, address, call, limit).await
    }
}
