//! Defines the values that an event stores instead of a sentence. `report/events.rs` makes the sentences.

use std::time::Duration;

use pando_protocol::ids::{Incarnation, NodeName, Path};
use serde::{Deserialize, Serialize};

use crate::command::EventKind;
use crate::state::left_folders::FolderFate;

/// What an event reports, as values from which its sentence is built. New variants must be added at the end, because
/// they are stored. Times in `u64` are wall-clock milliseconds since the Unix epoch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventFacts {
    /// A child that was spawned from a template has ended normally.
    EndedNormally {
        /// The description of how the run ended.
        cause: String,
    },
    /// A run that was ready fails its readiness check.
    NoLongerReady {
        /// What the node reported about the check.
        failure: String,
    },
    /// A run passes its readiness check again.
    ReadyAgain,
    /// The node of a run with `stop_after` has stopped answering, so the run will be replaced unless the node returns.
    UnreachableUntilReplaced {
        /// How long the cluster waits for the node.
        wait: Duration,
    },
    /// A run that counted as lost continues, because its node has returned before a replacement was ready.
    TakenBack {
        /// The number of the run that goes on.
        incarnation: Incarnation,
    },
    /// A node has restarted a child while it was cut off.
    RestartedLocally {
        /// The number of restarts.
        count: u64,
        /// The description of how the last run ended.
        cause: String,
    },
    /// A worker has become sick.
    WorkerSick {
        /// The worker's mailbox.
        mailbox: Path,
        /// The number of different messages on which the worker failed or crashed in a row.
        messages: u64,
        /// The worker's last error.
        error: String,
    },
    /// A worker is no longer sick.
    WorkerWell {
        /// The worker's mailbox.
        mailbox: Path,
        /// Why the sickness has ended.
        recovery: Recovery,
        /// The number of messages that have used up their attempts since the failures began.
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
    /// A cron job begins to skip its scheduled times.
    JobSkips {
        /// The first time that the job skips.
        time: u64,
        /// Why the job cannot start a run.
        obstacle: JobObstacle,
    },
    /// The run of a job has failed, and no retry follows.
    JobFailed {
        /// The scheduled time for which the job ran.
        time: Option<u64>,
        /// The description of how the run ended.
        cause: String,
    },
    /// An operator has deleted the state of keys of a mailbox.
    StatesDeleted {
        /// The number of keys.
        count: u64,
        /// The first of the keys, if the operator has named them.
        first: Option<String>,
    },
    /// A pool has got a spare worker.
    SpareAdded,
    /// A pool no longer needs a spare worker.
    SpareRemoved,
    /// An admin has revoked the certificates of a person or program.
    CertificatesRevoked {
        /// The holder's name in the certificates.
        name: NodeName,
    },
    /// An admin has restored one tree from a backup.
    TreeRestored {
        /// The number of restored messages, including scheduled ones.
        messages: u64,
        /// The number of restored dead letters.
        dead_letters: u64,
    },
    /// An operator has set the state of keys of a mailbox.
    StatesSet {
        /// The number of keys.
        count: u64,
    },
    /// An operator has let messages skip their retry delay.
    MessagesRetried {
        /// The number of messages.
        count: u64,
    },
    /// A cron job has skipped a time, because its run could not start within `missed_after`.
    JobMissed {
        /// The scheduled time.
        time: u64,
    },
    /// An admin has run a command like a child.
    CommandExecuted {
        /// The program, without its arguments.
        program: String,
    },
    /// A tree or held child has failed, and will be tried again.
    DowntimeBegan {
        /// Whether the member is a root.
        is_tree: bool,
        /// The description of the chain of causes.
        cause: String,
        /// The time until the first try.
        pause: Duration,
    },
    /// A failed member is tried again.
    TryBegan {
        /// The number of this try, from 1.
        number: u32,
    },
    /// A member has failed again before its try had lasted.
    TryFailed {
        /// The number of this try.
        number: u32,
        /// The description of the chain of causes.
        cause: String,
        /// The time until the next try.
        pause: Duration,
    },
    /// A try has lasted.
    DowntimeEnded {
        /// The number of this try.
        tries: u32,
        /// When the member failed first.
        since: u64,
    },
    /// A member was stopped, restarted or changed before a try had lasted.
    DowntimeCancelled,
    /// A staying child runs in another folder than the one that it had left.
    StartedAfresh {
        /// The node of the earlier folder.
        earlier: NodeName,
        /// What has happened to that folder.
        fate: FolderFate,
    },
    /// A staying child has returned to its node, and has not found its marker.
    MarkerRenewed {
        /// What the node has found instead.
        mismatch: String,
    },
    /// An operator has cancelled a message.
    MessageCancelled {
        /// The id of the message.
        id: String,
    },
    /// The failed processes of a halted update have passed after all.
    UpdateResumed,
}

/// Why a worker is no longer sick. Variants are only ever appended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Recovery {
    /// The worker has handled a message successfully.
    Succeeded,
    /// An operator has stopped the worker, or a new version has replaced it.
    Replaced,
}

/// Why a job cannot start a run. Variants are only ever appended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobObstacle {
    /// An operator has stopped the job.
    Stopped,
    /// The job's supervisor is not up.
    SupervisorDown,
    /// The job's last run has not ended.
    Running,
    /// The job's last run still waits to start.
    Waiting,
    /// The job waits for removed children to end.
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
            Self::DowntimeBegan { is_tree: true, .. } => EventKind::TreeFailed,
            Self::DowntimeBegan { is_tree: false, .. } => EventKind::ChildFailed,
            Self::TryBegan { .. } => EventKind::RecoveryStarted,
            Self::TryFailed { .. } => EventKind::RecoveryFailed,
            Self::DowntimeEnded { .. } => EventKind::RecoveryFinished,
            Self::DowntimeCancelled => EventKind::RecoveryCancelled,
            Self::StartedAfresh { .. } | Self::MarkerRenewed { .. } => EventKind::ChildStartedAfresh,
            Self::UpdateResumed => EventKind::UpdateStarted,
            Self::JobRun => EventKind::MemberStarted,
            Self::CommandExecuted { .. } => EventKind::CommandExecuted,
            Self::JobPaused => EventKind::JobPaused,
            Self::JobResumed => EventKind::JobResumed,
            Self::StatesSet { .. } => EventKind::StateSet,
            Self::MessageCancelled { .. } => EventKind::MailPurged,
            Self::MessagesRetried { .. } => EventKind::MessagesRetried,
            Self::JobSkips { .. } | Self::JobMissed { .. } => EventKind::ScheduleDisturbed,
            Self::JobFailed { .. } => EventKind::JobFailed,
            Self::StatesDeleted { .. } => EventKind::MailPurged,
            Self::SpareAdded => EventKind::ChildSpawned,
            Self::SpareRemoved => EventKind::RemovalRequested,
            Self::CertificatesRevoked { .. } => EventKind::CertificateRevoked,
            Self::TreeRestored { .. } => EventKind::BackupRestored,
        }
    }
}
