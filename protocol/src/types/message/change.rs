//! Requests that change the state, and what they changed.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::types::backup::RestoreStep;
use crate::types::codec::table as added;
use crate::types::deploy::PlannedChange;
use crate::types::ids::{ClientId, NodeName, Path, TreeName};
use crate::types::job::JobAction;
use crate::types::keyed::Sending;
use crate::types::mail::{Leftover, Letters, NewMessage, Sent};
use crate::types::on_demand::OnDemandChange;
use crate::types::schedule::SendTime;
use crate::types::spec::TreeSpec;
use crate::types::token::TokenChange;

/// A change, with what makes a retry apply once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Write {
    /// Who asks.
    pub client: ClientId,
    /// From 1, by one, for each client.
    pub sequence: u64,
    /// The lowest sequence for which the client still waits for a reply: replies below it are forgotten.
    pub lowest_unanswered: u64,
    /// What to change.
    pub change: Change,
    /// The author, for events. The node that the client asks fills it in.
    #[serde(default, with = "added::WriteAuthor")]
    pub by: Option<Arc<str>>,
}

/// What can be changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Makes the tree what the spec says: starts, stops, adds and removes what differs. Idempotent.
    Apply(TreeSpec),
    /// Stops everything in the tree, then forgets it.
    Delete(TreeName),
    /// Lets a stopped member run again.
    Start(Path),
    /// Stops a member until it is started again, whatever restarts meanwhile.
    Stop(Path),
    /// Stops and starts a member, with an empty budget and base backoff; clears a failed tree.
    Restart(Path),
    /// Gives a node no work any more, and moves what runs there to other nodes as these have room. Outlives its restarts.
    Drain(NodeName),
    /// Gives a drained node work again. What has not left it yet stays.
    Undrain(NodeName),
    /// Forgets a node that has no session.
    RemoveNode(NodeName),
    /// Stops a member as [`Self::Stop`] does, and says wherever it is shown that it is dangerous to start.
    Quarantine(Path),
    /// Forgets a node whose machine an operator has declared dead. Its kept children count as ended, and start elsewhere.
    /// Refused while a lease of it may run.
    RemoveDeadNode(NodeName),
    /// As [`Self::Apply`], and says what becomes of the messages of mailboxes that are not in the spec any more.
    ApplyLeaving(TreeSpec, Leftover),
    /// As [`Self::Delete`], and says what becomes of the messages of its mailboxes.
    DeleteLeaving(TreeName, Leftover),
    /// Gives a pool another number of workers, until its spec is applied again.
    Scale {
        /// The pool.
        pool: Path,
        /// How many.
        count: u32,
    },
    /// Puts messages into a mailbox, all of them or none.
    Send {
        /// The worker or pool.
        to: Path,
        /// They; at most [`crate::mail::MAX_BATCH`], and [`crate::mail::MAX_BATCH_BYTES`] together.
        messages: Vec<NewMessage>,
        /// Who gets the reply: whoever asks, by the name in its certificate, and nobody else. One message only. `None`: no reply
        /// is kept.
        asks: Option<NodeName>,
    },
    /// Hands nothing out of a mailbox any more, until it is resumed. What is held is settled as ever.
    Pause(Path),
    /// Hands out of a paused mailbox again.
    Resume(Path),
    /// Dead letters wait for workers again: the same ids, attempts from zero, a new life.
    Redrive {
        /// Their mailbox.
        from: Path,
        /// Which.
        letters: Letters,
        /// How many a second, at least 1; `None`: all at once.
        rate: Option<u32>,
    },
    /// Forgets dead letters.
    PurgeDead {
        /// Their mailbox.
        from: Path,
        /// Which.
        letters: Letters,
    },
    /// Forgets the messages of a mailbox that wait.
    PurgeWaiting(Path),
    /// Deletes single waiting messages. It is refused if one of them is not waiting.
    PurgeMessages {
        /// Their mailbox.
        from: Path,
        /// Their ids; at most 1,000.
        ids: Vec<String>,
    },
    /// Creates or revokes a token.
    Token(TokenChange),
    /// Applies a kept spec of a tree again.
    Revert {
        /// The tree.
        tree: TreeName,
        /// The number of the spec; `None` for the previous one.
        to: Option<u64>,
        /// What becomes of the messages of mailboxes that this spec does not have.
        leftover: Leftover,
    },
    /// Takes one step of restoring a backup.
    Restore(Box<RestoreStep>),
    /// Like [`Self::Send`], but no worker gets the messages before they are due.
    SendLater {
        /// The worker or pool.
        to: Path,
        /// The messages.
        messages: Vec<NewMessage>,
        /// When they are due.
        when: SendTime,
    },
    /// Deletes scheduled messages. It is refused if one of them is no longer scheduled.
    CancelScheduled {
        /// Their mailbox.
        from: Path,
        /// At most 1,000 ids, or `None` for all scheduled messages.
        ids: Option<Vec<String>>,
    },
    /// Spawns or ends the child of a template, or renews a task.
    OnDemand(OnDemandChange),
    /// Runs, pauses or resumes a job.
    Job(Path, JobAction),
    /// Deletes the state of keys. It is refused if one of them has no state, or if a worker holds one of its messages.
    DeleteStates {
        /// Their mailbox.
        from: Path,
        /// At most 1,000 keys, or `None` for all keys.
        keys: Option<Vec<String>>,
    },
    /// Sends messages with keys or expiries, or for a child. Older nodes refuse it, so they cannot ignore a key.
    SendWith(Box<Sending>),
    /// Moves children in turn, or reverts a tree with the sizes of its pools.
    Planned(PlannedChange),
}

/// What a change did.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changed {
    /// One line for each difference; empty where everything was so already.
    pub differences: Vec<Difference>,
    /// The number of the last event in the state after it: a place from which to follow.
    pub event: u64,
    /// What became of messages, where it was about some.
    pub mail: Option<MailChanged>,
}

/// What a change did to messages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MailChanged {
    /// They were sent.
    Sent(Sent),
    /// So many were redriven or purged.
    Moved(u64),
}

/// One difference between what is and what a spec says.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Difference {
    /// The member.
    pub path: Path,
    /// What happens to it.
    pub what: DifferenceKind,
    /// The keys that differ, for a change; empty otherwise.
    pub keys: Vec<String>,
    /// Why the member does not start yet. If it is `Changed`, this is a supervisor above it that is down. Otherwise it
    /// is one of the removed children that must end first.
    #[serde(default, with = "added::WaitsFor")]
    pub waits_for: Option<Path>,
    /// If the change waits for its turn in a rolling update: how many processes that update replaces at a time.
    #[serde(default, with = "added::DifferencePace")]
    pub at_once: Option<u32>,
}

impl Difference {
    /// A difference without keys.
    pub fn new(path: Path, what: DifferenceKind) -> Self {
        Self { path, what, keys: Vec::new(), waits_for: None, at_once: None }
    }
}

/// What a spec does to a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "json", derive(utoipa::ToSchema))]
pub enum DifferenceKind {
    /// It is new.
    Added,
    /// It is gone.
    Removed,
    /// A process whose spec changed: it is restarted.
    Restarted,
    /// Something changed that restarts nothing.
    Changed,
    /// The operator started it.
    Started,
    /// The operator stopped it.
    Stopped,
    /// It is to move to another node.
    Moved,
}
