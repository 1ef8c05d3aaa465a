//! Defines the updates that `pando top` gets from the cluster.

use pando_protocol::health::HealthReport;
use pando_protocol::ids::Path;
use pando_protocol::mail::MailboxRow;
use pando_protocol::problem::Problem;
use pando_protocol::view::{EventRow, Explanation, NodeRow, TreeRow};
use tokio::time::Instant;

use super::operation::KeyOperation;
use crate::connection::Read;

/// An answer of the cluster, or why there is none.
#[derive(Debug)]
pub struct Polled<T> {
    /// When it was asked: what is seen is so old.
    pub asked: Instant,
    /// The endpoint that was asked.
    pub endpoint: String,
    /// The rows.
    pub result: Result<Read<Vec<T>>, String>,
}

/// An update from the cluster.
#[derive(Debug)]
pub enum Update {
    /// The rows of the trees.
    Tree(Polled<TreeRow>),
    /// The health of the members.
    Health(HealthReport),
    /// The problems.
    Problems(Polled<Problem>),
    /// The mailboxes.
    Mailboxes(Polled<MailboxRow>),
    /// The nodes.
    Nodes(Polled<NodeRow>),
    /// Something happened.
    Event(EventRow),
    /// Why a member is as it is, or why that is not known.
    Explained(Path, Result<Box<Explanation>, String>),
    /// A line of the log of a member.
    Log(Path, String),
    /// Something about the log of a member that is no line of it.
    LogRemark(Path, String),
    /// An operation made this many changes, or was refused.
    Done(KeyOperation, Result<usize, String>),
}

/// What is to be asked again and again beside the panes, for what is open.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Watched {
    /// Nothing.
    Nothing,
    /// Why a member is as it is.
    Explain(Path),
    /// What a member writes.
    Logs(Path),
}
