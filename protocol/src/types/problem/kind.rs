//! Defines the kinds of problems.
//! A [`Problem`] carries the name of its kind, because a newer node may know further kinds.

use std::fmt::Display;

use super::{NO_LEADER, Problem, Severity, TOO_MANY};
use crate::types::trouble::TroubleKind;

/// Declares the enum from one table, so that each kind has a name and can be found by it.
macro_rules! kinds {
    ($($(#[$comment:meta])* $kind:ident = $name:expr,)*) => {
        /// A kind of problem. See `docs/monitoring.md#kinds-of-problems`.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum ProblemKind {
            $($(#[$comment])* $kind,)*
            /// A trouble that a node has reported.
            Trouble(TroubleKind),
            /// A kind that this build does not know. Its name is in [`Problem::kind`].
            Unknown,
        }

        impl ProblemKind {
            fn all() -> impl Iterator<Item = Self> {
                [$(Self::$kind),*].into_iter().chain(TroubleKind::ALL.into_iter().map(Self::Trouble))
            }

            /// The name of this kind in JSON and in metrics.
            pub fn as_str(self) -> &'static str {
                match self {
                    $(Self::$kind => $name,)*
                    Self::Trouble(kind) => kind.as_str(),
                    Self::Unknown => "unknown",
                }
            }
        }
    };
}

kinds! {
    /// No leader confirms the state.
    NoLeader = NO_LEADER,
    /// The leader changes again and again.
    Elections = "elections",
    /// There is no leader, and a voter does not answer.
    VoterSilent = "voter_silent",
    /// A node is down or unreachable.
    NodeDown = "node_down",
    /// A node is back, but placement still avoids it.
    NodeLost = "node_lost",
    /// A node could not start a child that now runs elsewhere.
    StartFailed = "start_failed",
    /// A member has spent its budget.
    Failed = "failed",
    /// A member is quarantined.
    Quarantined = "quarantined",
    /// A child may still run on a silent node.
    Unreachable = "unreachable",
    /// A child fails a health check.
    Unhealthy = "unhealthy",
    /// An `on_exit` rule has stopped a child.
    StoppedByRule = "stopped_by_rule",
    /// A child is suspected of taking its nodes down.
    TakesNodesDown = "takes_nodes_down",
    /// A child has crashed once.
    Restarted = "restarted",
    /// A child crashes again and again.
    Crashing = "crashing",
    /// A child waits for a node or a dependency.
    Waiting = "waiting",
    /// A run hangs in its start.
    SlowStart = "slow_start",
    /// A run hangs in its stop.
    SlowStop = "slow_stop",
    /// An update has failed and halted.
    UpdateHalted = "update_halted",
    /// An update has failed, and was reverted.
    UpdateReverted = "update_reverted",
    /// A child runs without full confinement, although nobody has consented to that.
    Unconfined = "unconfined",
    /// A job has failed.
    JobFailed = "job_failed",
    /// A cron job has missed a time.
    JobMissed = "job_missed",
    /// A cron job has not succeeded for too long.
    JobOverdue = "job_overdue",
    /// A child with `place.stay` does not find its folder.
    DataMissing = "data_missing",
    /// Cron schedules wait, because the clock was set back.
    SchedulesAhead = "schedules_ahead",
    /// A worker is sick, or a message keeps failing.
    MessagesFailing = "messages_failing",
    /// A mailbox is close to a limit.
    MailboxFull = "mailbox_full",
    /// Messages wait too long.
    Backlog = "backlog",
    /// A mailbox pauses, because its results have overfilled a mailbox.
    TargetOverfull = "target_overfull",
    /// Dead letters block keys.
    KeysHeld = "keys_held",
    /// A mailbox has dead letters.
    DeadLetters = "dead_letters",
    /// A token expires soon.
    TokenExpires = "token_expires",
    /// A rule has panicked.
    RulePanic = "rule_panic",
    /// The list leaves problems out.
    TooManyProblems = TOO_MANY,
}

impl ProblemKind {
    /// The kind with this name.
    pub fn named(name: &str) -> Self {
        Self::all().find(|kind| kind.as_str() == name).unwrap_or(Self::Unknown)
    }

    /// The kind of a problem.
    pub fn of(problem: &Problem) -> Self {
        Self::named(&problem.kind)
    }

    /// Whether the problem has this kind.
    pub fn is_kind_of(self, problem: &Problem) -> bool {
        Self::of(problem) == self
    }

    /// A problem of this kind.
    pub fn at(self, subject: impl Display, severity: Severity, title: String) -> Problem {
        Problem::new(self.as_str(), subject, severity, title)
    }
}
