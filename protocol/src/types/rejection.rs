//! Why a request was refused: part of the protocol, for people to read and for programs to act on.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::types::codec::table as added;
use crate::types::ids::{NodeName, Path, TreeName};
use crate::types::role::Role;
use crate::types::spec::SpecMistake;

/// Why a request was refused. The text says what, why, and what to do. Variants are only ever appended.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum Rejection {
    /// No supervisor or child has this path.
    #[error("there is no {path}{}: `pando tree` shows what there is", did_you_mean(.nearest))]
    NoSuchPath {
        /// The path that was asked for.
        path: Path,
        /// The known path that looks most like it.
        nearest: Option<Path>,
    },
    /// No tree has this name.
    #[error("there is no tree {0}: `pando tree` shows what there is")]
    NoSuchTree(TreeName),
    /// No node has this name.
    #[error("there is no node {0}: `pando node ls` shows what there is")]
    NoSuchNode(NodeName),
    /// The spec has mistakes.
    #[error("the spec of tree {tree} is refused: {}", list(.mistakes))]
    BadSpec {
        /// The tree.
        tree: TreeName,
        /// Every mistake; at least one.
        mistakes: Vec<SpecMistake>,
    },
    /// A process would become a supervisor, or the other way round.
    #[error(
        "{path} would turn from a {from} into a {to}: give the new child another name, or apply the spec without {path} \
         first"
    )]
    KindChanged {
        /// The member.
        path: Path,
        /// What it is: `process` or `supervisor`.
        from: String,
        /// What it would become.
        to: String,
    },
    /// The tree is being deleted.
    #[error("tree {0} is being deleted, and its last processes are stopping: wait until it is gone, then apply again")]
    BeingDeleted(TreeName),
    /// A bound of the cluster is reached.
    #[error("{what}: at most {limit} are allowed")]
    TooMany {
        /// What there would be too many of, with the number.
        what: String,
        /// The bound.
        limit: u64,
    },
    /// The request does not fit the state of its subject.
    #[error("{path} {why}")]
    WrongState {
        /// The subject.
        path: Path,
        /// Why, and what to do.
        why: String,
    },
    /// The caller's certificate does not allow this.
    #[error(
        "this needs a certificate with the role {needed}, but yours has the role {yours}{}: name another one with \
         --context or --identity; `pando certs` makes certificates on the machine that has the CA",
        permission(.yours)
    )]
    Forbidden {
        /// The role that is needed; several with *or* between them.
        needed: String,
        /// The role in the caller's certificate, as its word.
        yours: String,
    },
    /// A retry came so late that the cluster no longer knows whether it was applied.
    #[error(
        "too late to tell whether this was applied: replies are kept for 10 minutes, or less if there are very many; \
         look at the state before you send it again"
    )]
    TooLateToTell,
    /// No leader could be reached in time; nothing is known to have been applied.
    #[error("no leader was reached within {waited:.1?}: {why}")]
    NoLeader {
        /// How long it was tried.
        waited: Duration,
        /// What was seen, and what to do.
        why: String,
    },
    /// The reply was lost: it may or may not have been applied.
    #[error("the reply was lost: it may or may not have been applied; look at the state before you send it again")]
    Unknown,
    /// A rule of ours panicked; the state is as it was before.
    #[error("internal error, nothing was changed: {0}; please report this with the logs of the leader")]
    Internal(String),
    /// The observation or session does not belong to a session that is alive.
    #[error("session {0} of this node is over")]
    SessionOver(crate::types::ids::SessionId),
    /// An observation came out of order.
    #[error("got observation {got}, but expected {expected}")]
    OutOfOrder {
        /// The number that came.
        got: u64,
        /// The number that was expected.
        expected: u64,
    },
    /// The request is malformed or of a kind that this node does not know.
    #[error("bad request: {0}")]
    BadRequest(String),
    /// Leadership cannot be moved there.
    #[error("leadership was not moved to {to}: {why}")]
    NotTransferred {
        /// The node that should lead.
        to: NodeName,
        /// Why, and what to do.
        why: String,
    },
    /// The request does not fit the state of a node.
    #[error("node {node} {why}")]
    WrongNodeState {
        /// The node.
        node: NodeName,
        /// Why, and what to do.
        why: String,
    },
    /// Who takes part in Raft was not changed.
    #[error("{name} was not {what}: {why}")]
    MembersNotChanged {
        /// The node that it was about.
        name: NodeName,
        /// What was asked for: `added`, `promoted` or `removed`.
        what: String,
        /// Why not, and what to do.
        why: String,
    },
    /// The member has no mailbox.
    #[error("{path} has no mailbox{}: only children with the key `mailbox` have one; `pando mailbox` lists them", did_you_mean(.nearest))]
    NoMailbox {
        /// The path that was asked for.
        path: Path,
        /// The mailbox that may be meant: of the pool of a worker, or one whose path looks alike.
        nearest: Option<Path>,
    },
    /// A mailbox, or all of them together, has no room.
    #[error(
        "{path} is full: {why}; nothing was taken in. Send again once workers have caught up, purge dead letters, or raise the bound"
    )]
    MailboxFull {
        /// The mailbox.
        path: Path,
        /// Which bound, and how it stands.
        why: String,
    },
    /// A message that nobody could take.
    #[error("message {} of the request is refused: {why}; none of them was taken in", .index.saturating_add(1))]
    BadMessage {
        /// Its place in the request, from 0.
        index: u64,
        /// Why.
        why: String,
    },
    /// The rules that the cluster goes by do not have this yet.
    #[error(
        "{what} needs the rules of version {needed}, but the cluster uses version {current}: {}; \
         `pando cluster status` shows the version of each node", upgrade(.too_old)
    )]
    RulesTooOld {
        /// What was asked for.
        what: String,
        /// The version that has it.
        needed: u32,
        /// The version that holds.
        current: u32,
        /// The voters that do not know the needed version.
        #[serde(default, with = "added::NodesTooOld")]
        too_old: Vec<NodeName>,
    },
    /// The node has too much to do and did nothing. The same request may be sent again. This is never stored.
    #[error("node {node} is busy: {why}; try again in a moment")]
    Busy {
        /// The node that refused.
        node: NodeName,
        /// What the node is short of.
        why: String,
    },
    /// A refusal about a token. Only requests about tokens or with a token get it.
    #[error(transparent)]
    Token(#[from] crate::types::token::TokenRefusal),
    /// A step of a restore was refused; why, and what to do.
    #[error("the backup was not restored: {0}")]
    NotRestored(String),
}

/// The start of the reason in [`Rejection::forbidden_send`].
///
/// This text is part of the released wire format, and must never change. Released nodes send it, the replicated state
/// stores it in replies, and the variant cannot gain a field that would mark it.
const FORBIDDEN_SEND: &str = "may not send to";

impl Rejection {
    /// The refusal of a child that is not allowed to send to the mailbox `to`.
    pub fn forbidden_send(child: Path, to: &Path, why: &str) -> Self {
        Self::WrongState { path: child, why: format!("{FORBIDDEN_SEND} {to}: {why}") }
    }

    /// Whether this refusal comes from [`Self::forbidden_send`], on a node of any release.
    pub fn is_forbidden_send(&self) -> bool {
        matches!(self, Self::WrongState { why, .. } if why.starts_with(FORBIDDEN_SEND))
    }
}

fn did_you_mean(path: &Option<Path>) -> String {
    path.as_ref().map(|path| format!(" (did you mean {path}?)")).unwrap_or_default()
}

fn upgrade(nodes: &[NodeName]) -> String {
    match nodes.iter().map(NodeName::as_str).collect::<Vec<_>>().join(", ").as_str() {
        "" => "it switches by itself once every voter is up, runs a newer pando and has no --hold-rules".into(),
        nodes => format!("start a newer pando on {nodes}, and the cluster switches by itself"),
    }
}

fn permission(role: &str) -> String {
    Role::from_word(role).map(|role| format!(", which may {}", role.permission())).unwrap_or_default()
}

fn list(mistakes: &[SpecMistake]) -> String {
    let line = |SpecMistake { at, key, what }: &SpecMistake| match key.as_str() {
        "" => format!("{at}: {what}"),
        key => format!("{at}: {key}: {what}"),
    };
    mistakes.iter().map(line).collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forbidden_send_keeps_its_released_form() {
        let child: Path = "/shop/web".parse().unwrap();
        let wrong_state = |why: &str| Rejection::WrongState { path: child.clone(), why: why.into() };
        let released = wrong_state("may not send to /bank/mail: no");
        assert_eq!(Rejection::forbidden_send(child.clone(), &"/bank/mail".parse().unwrap(), "no"), released);
        assert!(released.is_forbidden_send());
        assert!(!wrong_state("is stopped").is_forbidden_send());
    }
}
