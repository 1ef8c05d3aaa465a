//! The values that an event stores instead of a sentence. `report/events.rs` makes the sentences.

use std::time::Duration;

use pando_protocol::ids::{Incarnation, NodeName, Path};
use serde::{Deserialize, Serialize};

use crate::command::EventKind;

/// What has happened to the member of an event. Variants are only ever appended. Times in `u64` are wall-clock
/// milliseconds since the Unix epoch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventFacts {
    /// The child of a template has ended normally.
    EndedNormally {
        /// The message of its cause.
        cause: String,
    },
    /// A run that was ready fails its readiness check.
    NoLongerReady {
        /// What the node reported about the check.
        failure: String,
    },
    /// A run passes its readiness check again.
    ReadyAgain,
    /// The node of a run with `stop_after` is silent.
    UnreachableUntilReplaced {
        /// How long the cluster waits for the node.
        wait: Duration,
    },
    /// A lost run goes on, because its node has returned before a replacement started.
    TakenBack {
        /// The run.
        incarnation: Incarnation,
    },
    /// A node has restarted a child while it was cut off.
    RestartedLocally {
        /// How often.
        count: u64,
        /// The message of the last cause.
        cause: String,
    },
    /// A worker has become sick.
    WorkerSick {
        /// Its mailbox.
        mailbox: Path,
        /// The number of different messages on which it failed or crashed in a row.
        messages: u64,
        /// Its last error.
        error: String,
    },
    /// A worker is no longer sick.
    WorkerWell {
        /// Its mailbox.
        mailbox: Path,
        /// Why.
        recovery: Recovery,
        /// The messages that have used up their attempts meanwhile.
        dead_letters: u64,
        /// When the failures began.
        since: u64,
    },
    /// An operator has started a run of a job.
    JobRun,
    /// An operator has paused the schedule of a job.
    JobPaused,
    /// An operator has resumed the schedule of a job.
    JobResumed,
    /// A cron job begins to skip its times.
    JobSkips {
        /// The first time that it skips.
        time: u64,
        /// Why.
        obstacle: JobObstacle,
    },
    /// The run of a job has failed, and no retry follows.
    JobFailed {
        /// The time of its schedule for which it ran.
        time: Option<u64>,
        /// The message of its cause.
        cause: String,
    },
    /// An operator has deleted the state of keys of a mailbox.
    StatesDeleted {
        /// The number of keys.
        count: u64,
        /// The first of them, if the operator has named them.
        first: Option<String>,
    },
    /// A pool has got a spare worker.
    SpareAdded,
    /// A pool no longer needs a spare worker.
    SpareRemoved,
    /// An admin has revoked the certificates of a person or program.
    CertificatesRevoked {
        /// The name in them.
        name: NodeName,
    },
    /// An admin has restored one tree from a backup.
    TreeRestored {
        /// The messages that came back with it, including scheduled ones.
        messages: u64,
        /// Its dead letters.
        dead_letters: u64,
    },
}

/// Why a worker is no longer sick. Variants are only ever appended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Recovery {
    /// It has handled a message.
    Succeeded,
    /// An operator has stopped it, or a new version has replaced it.
    Replaced,
}

/// Why a job cannot start a run. Variants are only ever appended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobObstacle {
    /// An operator has stopped it.
    Stopped,
    /// Its supervisor is not up.
    SupervisorDown,
    /// Its last run has not ended.
    Running,
    /// Its last run still waits to start.
    Waiting,
    /// It waits for removed children to end.
    Postponed,
}

impl EventFacts {
    /// The kind under which users find the event.
    pub fn kind(&self) -> EventKind {
        match self {
            Self::EndedNormally { .. } | Self::RestartedLocally { .. } => EventKind::ChildExited,
            Self::NoLongerReady { .. } => EventKind::ChildUnhealthy,
            Self::ReadyAgain => EventKind::ChildRecovered,
            Self::UnreachableUntilReplaced { .. } => EventKind::ChildUnreachable,
            Self::TakenBack { .. } => EventKind::ChildReachable,
            Self::WorkerSick { .. } => EventKind::WorkerSick,
            Self::WorkerWell { .. } => EventKind::WorkerWell,
            Self::JobRun => EventKind::MemberStarted,
            Self::JobPaused => EventKind::JobPaused,
            Self::JobResumed => EventKind::JobResumed,
            Self::JobSkips { .. } => EventKind::ScheduleDisturbed,
            Self::JobFailed { .. } => EventKind::JobFailed,
            Self::StatesDeleted { .. } => EventKind::MailPurged,
            Self::SpareAdded => EventKind::ChildSpawned,
            Self::SpareRemoved => EventKind::RemovalRequested,
            Self::CertificatesRevoked { .. } => EventKind::CertificateRevoked,
            Self::TreeRestored { .. } => EventKind::BackupRestored,
        }
    }
}
