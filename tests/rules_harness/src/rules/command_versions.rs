//! Says which version of the rules a command needs, so that tests build only logs that a release could have written.
//!
//! The matches list every variant. A new one must also be refused by [`Command::readable_under`].

use pando_protocol::added::OLDEST_LIVE_RULES;
use pando_protocol::backup::RestoreAction;
use pando_protocol::deploy::PlannedChange;
use pando_protocol::job::JobAction;
use pando_protocol::mail::{MAX_MAIL_BYTES, NewMessage, Settlement, WorkerResult};
use pando_protocol::message::Change;
use pando_protocol::operation::Operation;
use pando_protocol::session::Observation;
use pando_protocol::spec::{Pool, TreeSpec, Work};
use pando_protocol::token::{TokenChange, TokenRole};
use pando_supervision::{Command, EndProof};

/// Whether a leader would write this command while the cluster follows these rules.
pub fn is_written_under(command: &Command, rules: u32) -> bool {
    let is_readable = command.readable_under(rules).is_ok();
    let needed = of_command(command);
    assert!(
        needed <= rules.max(OLDEST_LIVE_RULES) || !is_readable,
        "the leader would write a command that older voters cannot read: {command:?}"
    );
    is_readable && needed <= rules
}

fn of_command(command: &Command) -> u32 {
    match command {
        Command::EndSession {
            proof: EndProof::Silence(_),
            ..
        } => 7,
        Command::Tick
        | Command::GrantSession(_)
        | Command::EndSession { .. }
        | Command::RaiseRules(_)
        | Command::Stand(_) => 1,
        Command::NodeKnows { .. } => 4,
        Command::SendDue { .. } => 5,
        Command::RestartCountdowns | Command::Identify(_) | Command::GrantKnownSession { .. } => 7,
        Command::Penalize { .. }
        | Command::NoteLease(_)
        | Command::NoteCommitTime(_)
        | Command::NoteMailCapacity(_)
        | Command::AdviseLease(_)
        | Command::NoteLate(_)
        | Command::EndSessions(_)
        | Command::SkipNumbers(_) => 8,
        Command::TrimResults(_) => 9,
        Command::Write(write) => of_change(&write.change),
        Command::Observe { observation, .. } => of_observation(observation),
    }
}

fn of_change(change: &Change) -> u32 {
    if let Operation::Send { messages, .. } = change.operation() {
        if messages.iter().any(NewMessage::is_unique) {
            return 10;
        }
        if messages.iter().any(NewMessage::has_key_or_expiry) {
            return 7;
        }
    }
    match change {
        Change::Apply(spec) | Change::ApplyLeaving(spec, _) if has_wider_values(spec) => 8,
        Change::Apply(_)
        | Change::Delete(_)
        | Change::Start(_)
        | Change::Stop(_)
        | Change::Restart(_)
        | Change::Drain(_)
        | Change::Undrain(_)
        | Change::RemoveNode(_)
        | Change::RemoveDeadNode(_)
        | Change::Quarantine(_) => 1,
        Change::Scale { .. }
        | Change::ApplyLeaving(..)
        | Change::DeleteLeaving(..)
        | Change::Send { .. }
        | Change::Pause(_)
        | Change::Resume(_)
        | Change::Redrive { .. }
        | Change::PurgeDead { .. }
        | Change::PurgeWaiting(_) => 2,
        Change::PurgeMessages { .. } => 4,
        Change::Token(
            TokenChange::RevokeCertificates { .. }
            | TokenChange::Create {
                role: TokenRole::Operator,
                ..
            },
        ) => 7,
        Change::Restore(step) if matches!(step.action, RestoreAction::Tree(..)) => 7,
        Change::Token(_)
        | Change::OnDemand(_)
        | Change::Revert { .. }
        | Change::Restore(_)
        | Change::SendLater { .. }
        | Change::CancelScheduled { .. } => 5,
        Change::Job(_, JobAction::RunFor(_))
        | Change::SetStates { .. }
        | Change::TreatWaiting { .. }
        | Change::Planned(PlannedChange::Rehome(..) | PlannedChange::ExpectReturn(_)) => 8,
        Change::CancelMessage { .. } | Change::Planned(PlannedChange::FoldersPruned(..)) => 9,
        Change::Job(..) | Change::DeleteStates { .. } | Change::Planned(_) | Change::SendWith(_) => 7,
    }
}

fn has_wider_values(spec: &TreeSpec) -> bool {
    spec.children().into_iter().any(|(_, child)| match &child.work {
        Work::Process(process) | Work::Pool(Pool { process, .. }) => {
            let is_large = process
                .mailbox
                .as_ref()
                .is_some_and(|mailbox| mailbox.max_bytes > MAX_MAIL_BYTES);
            is_large || (process.on_every_node && process.cron().is_some())
        }
        Work::Supervisor(_) => false,
    })
}

fn of_observation(observation: &Observation) -> u32 {
    match observation {
        Observation::Started { .. }
        | Observation::Ready { .. }
        | Observation::Exited { .. }
        | Observation::NeverStarted { .. }
        | Observation::Leaving
        | Observation::Left
        | Observation::Kept { .. }
        | Observation::Stopping { .. } => 1,
        Observation::Settled(results) => results.iter().map(of_result).max().unwrap_or(2),
        Observation::WorkerReady { .. } => 2,
        Observation::Checked { .. } => 5,
        Observation::Restarted(_) | Observation::Rechecked { .. } => 7,
        Observation::GivenBack { .. } | Observation::Lease(_) => 8,
        Observation::Unproven(_) => 9,
    }
}

fn of_result(result: &Settlement) -> u32 {
    match result.word {
        WorkerResult::Done { .. }
        | WorkerResult::Failed { .. }
        | WorkerResult::Rejected { .. }
        | WorkerResult::Returned
        | WorkerResult::Untouched => 2,
        WorkerResult::DoneWith(_) | WorkerResult::RetryAfter { .. } => 7,
        WorkerResult::Hung { .. } => 8,
    }
}
