//! What a node answers: replies, the results of queries, and the items of streams.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::logs::{LogPosition, LogPositions};
use super::{Changed, Difference, MembersChanged};
use crate::types::backup::BackupRecord;
use crate::types::codec::table as added;
use crate::types::deploy::{Deployment, Move};
use crate::types::files::FileReply;
use crate::types::ids::{Incarnation, NodeName, Path};
use crate::types::job::JobRow;
use crate::types::keyed::{KeyRow, KeySummary};
use crate::types::mail::{DeadLetterRow, MailboxRow, MessageRow, Payload};
use crate::types::rejection::Rejection;
use crate::types::service::InstanceRow;
use crate::types::session::Build;
use crate::types::spec::TreeSpec;
use crate::types::token::{Revocation, TokenRow};
use crate::types::trouble::Trouble;
use crate::types::view::settled::Settled;
use crate::types::view::{ClusterRow, EventRow, Explanation, HistoryRow, MemberRow, NodeRow, SpecRow, TreeRow};

/// The answer to a [`Call`](super::Call) with one answer.
pub type Answer = Result<Reply, Rejection>;

/// What a client gets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The change is in the log of a majority.
    Changed(Changed),
    /// What was read.
    Found {
        /// It.
        found: Found,
        /// How fresh it is.
        view: ViewAge,
    },
    /// The signal was sent.
    Killed {
        /// The run it was sent to.
        incarnation: Incarnation,
        /// Where that runs.
        node: NodeName,
        /// The process.
        pid: u32,
    },
    /// This node leads now.
    Transferred {
        /// The new leader.
        leader: NodeName,
    },
    /// The membership is as it was asked for.
    MembersChanged(MembersChanged),
    /// What became of each of several changes, in their order.
    Written(Vec<Result<Changed, Rejection>>),
    /// The answer to [`Call::Files`](super::Call::Files).
    Files(FileReply),
    /// The program that is installed on a node's machine. It accepts the node's settings.
    Installed(Build),
    /// The answer to [`Call::Task`](super::Call::Task).
    Task(crate::types::task_streams::TaskReply),
    /// The certificate that a node shows, in DER.
    Certificate(Vec<u8>),
}

/// How fresh an answer is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "json", derive(utoipa::ToSchema))]
pub struct ViewAge {
    /// The node whose state answered.
    pub answered_by: NodeName,
    /// The leader, as that node knows it; `None` where it knows none.
    pub leader: Option<NodeName>,
    /// Whether leadership was confirmed after the question came.
    pub confirmed: bool,
    /// Milliseconds since that node last heard from a leader that a majority follows.
    pub age_ms: u64,
}

/// What was read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Found {
    /// Rows in tree order.
    Tree(Vec<TreeRow>),
    /// Why, and what next.
    Explanation(Box<Explanation>),
    /// Endings, the oldest first.
    History(Vec<HistoryRow>),
    /// Nodes in order of name.
    Nodes(Vec<NodeRow>),
    /// Voters and leader.
    Cluster(ClusterRow),
    /// What applying the spec would do.
    Differences(Vec<Difference>),
    /// Whether a member is settled.
    Settled(Settled),
    /// Voters and learners, in order of name.
    Members(Vec<MemberRow>),
    /// Mailboxes in tree order.
    Mailboxes(Vec<MailboxRow>),
    /// Dead letters in order of number.
    DeadLetters {
        /// They.
        letters: Vec<DeadLetterRow>,
        /// How many there are that the question is about, whatever its limit. With a filter this is exact on the first page,
        /// and an upper bound on later ones.
        total: u64,
    },
    /// What became of a message.
    Asked(Asked),
    /// Messages in order of number.
    Messages(Vec<MessageRow>),
    /// Tokens in order of name.
    Tokens(Vec<TokenRow>),
    /// The kept specs of a tree, the oldest first.
    Specs(Vec<SpecRow>),
    /// Processes with their ports, in tree order.
    Instances(Vec<InstanceRow>),
    /// The id of the cluster, if it has one yet.
    ClusterId(Option<crate::types::ids::ClusterId>),
    /// Troubles, causes before their effects.
    Troubles(Vec<Trouble>),
    /// Jobs in order of path.
    Jobs(Vec<JobRow>),
    /// Keys in order.
    Keys {
        /// One page of them.
        keys: Vec<KeyRow>,
        /// The numbers of the whole mailbox.
        summary: KeySummary,
    },
    /// A kept spec.
    Spec(Box<TreeSpec>),
    /// How far the work on a tree is.
    Deployment(Box<Deployment>),
    /// Moves, those of the workers of pools first.
    Moves(Vec<Move>),
    /// Revoked certificates in order of name.
    Revocations(Vec<Revocation>),
}

/// What became of a message whose sender waits for a reply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Asked {
    /// It waits for a worker, or one works on it.
    Open {
        /// Attempts at it that have ended.
        attempts: u32,
        /// How the last of them ended, in a sentence.
        last: Option<String>,
    },
    /// It is done.
    Done {
        /// The worker's reply, where it gave one.
        reply: Option<Payload>,
    },
    /// It will get no reply: it is a dead letter, or was purged.
    Dead {
        /// Why, in a sentence.
        why: String,
    },
    /// It is not known, or not any more: replies are kept for a minute.
    Unknown,
}

/// One item of a stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Item {
    /// Something that happened.
    Event(EventRow),
    /// A line that a child wrote.
    Log(LogLine),
    /// The stream cannot go on; why.
    Failed(Rejection),
    /// A remark that is neither: a node whose logs cannot be reached, events that are no longer kept.
    Note(String),
    /// Says where the lines of a node begin. Only a client that sent [`crate::logs::LogReadOptions`] gets it.
    LogStart {
        /// The node.
        node: NodeName,
        /// The position before the first line of each log.
        positions: LogPositions,
    },
    /// A record of a backup.
    Backup(BackupRecord),
}

/// A line that a child wrote.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogLine {
    /// Where it ran.
    pub node: NodeName,
    /// The run that wrote it.
    pub incarnation: Incarnation,
    /// Since the Unix epoch, by that node's wall clock.
    pub at: Duration,
    /// Whether it came from standard error.
    pub is_stderr: bool,
    /// The line, without its end; what is no UTF-8 is replaced.
    pub line: String,
    /// The child that wrote it, if that is not the path that was asked for.
    #[serde(default, with = "added::LogLinePath")]
    pub path: Option<Path>,
    /// Whether the rest of the line follows later, because it is long or has not ended yet.
    #[serde(default, with = "added::LogLineContinues")]
    pub continues: bool,
    /// The position after the line. Older nodes send none.
    #[serde(default, with = "added::LogLinePosition")]
    pub position: Option<LogPosition>,
}
