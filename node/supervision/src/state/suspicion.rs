//! Stores the evidence that a child takes its nodes down.
//! `nodes/suspects.rs` collects it. See `docs/failover.md#children-that-take-nodes-down`.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use pando_protocol::added;
use pando_protocol::ids::{NodeName, Path};
use serde::{Deserialize, Serialize};

use crate::state::cluster::{Cluster, Head, Hold, Member, Run, Stage, StopReason};
use crate::state::text::human;

/// A child that has run for longer than this is not blamed for the loss of its node.
pub(crate) const LONGEST_FUSE: Duration = Duration::from_secs(10 * 60);
/// The lower bound of [`LossWatch::same_outage`]. It covers an election and a few leases of 2 s.
const SAME_OUTAGE: Duration = Duration::from_secs(10);
/// The lower bound of [`LossWatch::verdict_after`].
const VERDICT_AFTER: Duration = Duration::from_secs(3);
/// The evidence that a child takes its nodes down expires if the child is in no further node loss for this long.
const EXPIRES: Duration = Duration::from_secs(60 * 60);

/// What the cluster remembers in order to decide whether a child caused the next node loss.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LossWatch {
    /// When a node was last lost.
    pub last_loss: Option<Duration>,
    /// The children that were suspected of causing node losses when a node was last lost. The suspicion against some of
    /// them may have been dropped since.
    pub suspects: BTreeSet<Path>,
    /// The verdict on the last node loss, while the cluster waits whether another node is lost too.
    #[serde(default, with = "added::PendingVerdict")]
    pub verdict: Option<PendingVerdict>,
    /// The length of a lease, or zero if no leader has recorded it yet.
    #[serde(default, with = "added::WatchedLease")]
    pub lease: Duration,
}

impl LossWatch {
    /// Two node losses within this time may have a common cause, so they prove nothing about a single child.
    pub(crate) fn same_outage(&self) -> Duration {
        SAME_OUTAGE.max(self.lease * 2)
    }

    /// A node loss convicts a child or a message only if no other node is lost within this time. It exceeds a lease,
    /// because one outage may kill a node, whose guard reports that at once, and only silence another.
    pub(crate) fn verdict_after(&self) -> Duration {
        VERDICT_AFTER.max(self.lease * 3 / 2)
    }
}

/// A node loss that will convict children or messages, unless another node is lost first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingVerdict {
    /// When the verdict takes effect.
    pub at: Duration,
    /// The lost node.
    pub node: NodeName,
    /// The mailbox and the number of each message that then becomes a dead letter.
    pub messages: Vec<(Path, u64)>,
}

impl Head {
    /// Begins to wait for the verdict on the loss of this node, or returns the verdict that already waits.
    pub(crate) fn await_verdict(&mut self, node: &NodeName) -> &mut PendingVerdict {
        let at = self.now + self.loss_watch.verdict_after();
        let verdict = &mut Arc::make_mut(&mut self.loss_watch).verdict;
        verdict.get_or_insert_with(|| PendingVerdict {
            at,
            node: node.clone(),
            messages: Vec::new(),
        })
    }
}

/// The runs of a child that ended with the loss of their nodes, one after the other.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LossEvidence {
    /// The runs that count as evidence, the oldest first.
    pub runs: Vec<FatalRun>,
    /// The number of node losses during trials, including inconclusive ones. A trial is a run of a suspected child that
    /// Pando places apart from other suspected children, to see whether its node is lost again.
    pub trials: u32,
    /// Whether the child was quarantined for this evidence.
    pub is_convicted: bool,
}

/// A run whose node was lost.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FatalRun {
    /// The lost node.
    pub node: NodeName,
    /// When the node was lost.
    pub at: Duration,
    /// The time from the start of the run to the loss.
    pub ran: Duration,
    /// Whether only this child can explain the node loss. Pando had started the run to test the child, no other
    /// suspected child ran on that node, and no other node was lost at about the same time.
    pub alone: bool,
}

impl LossEvidence {
    /// How long a new run of the child must last to show that the child does not take its node down.
    pub(crate) fn refuted_after(&self) -> Duration {
        let longest = self.runs.iter().map(|run| run.ran).max().unwrap_or_default();
        (longest * 2 + SAME_OUTAGE).min(LONGEST_FUSE)
    }

    /// The nodes that were lost while the child ran on them.
    pub fn nodes(&self) -> BTreeSet<&NodeName> {
        self.runs.iter().map(|run| &run.node).collect()
    }

    /// The nodes that were lost while Pando tested this child on them, apart from all other suspected children.
    pub(crate) fn nodes_of_trials(&self) -> BTreeSet<&NodeName> {
        self.runs.iter().filter(|run| run.alone).map(|run| &run.node).collect()
    }
}

impl fmt::Display for LossEvidence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let describe = |FatalRun { node, ran, alone, .. }: &FatalRun| {
            format!(
                "{node} after {}{}",
                human(*ran),
                if *alone { " in a trial" } else { "" }
            )
        };
        let runs: Vec<String> = self.runs.iter().map(describe).collect();
        write!(
            f,
            "{} times in a row, its node was lost soon after its start ({})",
            runs.len(),
            runs.join(", ")
        )
    }
}

impl Cluster {
    /// The evidence against a child that is currently suspected of causing node losses.
    pub fn suspicion(&self, path: &Path) -> Option<&LossEvidence> {
        self.head
            .loss_watch
            .suspects
            .get(path)
            .and_then(|path| self.evidence(path))
    }

    /// The evidence that a child takes its nodes down. It is `None` if the current run has lasted long enough to refute
    /// that evidence, if the evidence has expired, or if it has already led to a quarantine.
    pub(crate) fn evidence(&self, path: &Path) -> Option<&LossEvidence> {
        let evidence = self.member(path)?.fatal_runs.as_deref()?;
        let now = self.head.now;
        let is_refuted = self.run(path).and_then(|run| run.lasted(now)) > Some(evidence.refuted_after());
        (!is_refuted && !evidence.is_convicted && now < evidence.runs.last()?.at + EXPIRES).then_some(evidence)
    }
}

impl Member {
    /// The evidence for which Pando itself has quarantined this child.
    pub fn conviction(&self) -> Option<&LossEvidence> {
        self.fatal_runs
            .as_deref()
            .filter(|evidence| evidence.is_convicted && self.hold == Hold::Quarantined)
    }

    /// Records that a run has ended without a node loss, so the child is no longer suspected of taking nodes down. The
    /// suspicion stays if a group restart stopped the run too early to prove anything.
    pub(crate) fn node_survived(&mut self, run: &Run, ran: Duration) {
        let is_refuted = self
            .fatal_runs
            .as_ref()
            .is_some_and(|evidence| ran > evidence.refuted_after());
        if is_refuted || run.stopping != Some(StopReason::Group) {
            self.clear_suspicion();
        }
    }

    /// Forgets the evidence that this child takes its nodes down, unless the child is quarantined for that evidence.
    pub(crate) fn clear_suspicion(&mut self) {
        if self.conviction().is_none() {
            self.fatal_runs = None;
        }
    }
}

impl Run {
    /// An upper bound on how long the process has been running. It is `None` if the run's start delay is not over yet.
    pub(crate) fn lasted(&self, now: Duration) -> Option<Duration> {
        now.checked_sub(match self.stage {
            Stage::Assigned => self.since + self.delay,
            Stage::Started { at, .. } | Stage::Ready { at, .. } => at,
        })
    }
}
