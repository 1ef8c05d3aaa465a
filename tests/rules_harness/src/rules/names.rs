//! Names each kind of command for tables. The matches have no catch-all, so a new variant must be added here.

use pando_protocol::message::Change;
use pando_protocol::session::Observation;

/// The name of a change.
pub fn change_name(change: &Change) -> &'static str {
    match change {
        Change::Apply(_) => "apply",
        Change::Delete(_) => "delete",
        Change::Revert { .. } => "revert",
        Change::OnDemand(_) => "on_demand",
        Change::Planned(_) => "planned",
        Change::Job(..) => "job",
        Change::Start(_) => "start",
        Change::Stop(_) => "stop",
        Change::Restart(_) => "restart",
        Change::Drain(_) => "drain",
        Change::Undrain(_) => "undrain",
        Change::RemoveNode(_) => "remove_node",
        Change::Quarantine(_) => "quarantine",
        Change::RemoveDeadNode(_) => "remove_dead_node",
        Change::ApplyLeaving(..) => "apply_leaving",
        Change::DeleteLeaving(..) => "delete_leaving",
        Change::Scale { .. } => "scale",
        Change::Send { .. } => "send",
        Change::SendLater { .. } => "send_later",
        Change::CancelScheduled { .. } => "cancel_scheduled",
        Change::SendWith(_) => "send_with",
        Change::DeleteStates { .. } => "delete_states",
        Change::SetStates { .. } => "set_states",
        Change::CancelMessage { .. } => "cancel_message",
        Change::TreatWaiting { .. } => "treat_waiting",
        Change::Token(_) => "token",
        Change::Pause(_) => "pause",
        Change::Restore(_) => "restore",
        Change::Resume(_) => "resume",
        Change::Redrive { .. } => "redrive",
        Change::PurgeDead { .. } => "purge_dead",
        Change::PurgeMessages { .. } => "purge_messages",
        Change::PurgeWaiting(_) => "purge_waiting",
    }
}

/// The name of an observation.
pub fn observation_name(observation: &Observation) -> &'static str {
    match observation {
        Observation::Started { .. } => "started",
        Observation::Ready { .. } => "ready",
        Observation::Exited { .. } => "exited",
        Observation::NeverStarted { .. } => "never_started",
        Observation::GivenBack { .. } => "given_back",
        Observation::Leaving => "leaving",
        Observation::Left => "left",
        Observation::Kept { .. } => "kept",
        Observation::WorkerReady { .. } => "worker_ready",
        Observation::Settled(_) => "settled",
        Observation::Stopping { .. } => "stopping",
        Observation::Checked { .. } => "checked",
        Observation::Rechecked { .. } => "rechecked",
        Observation::Restarted(_) => "restarted",
        Observation::Lease(_) => "lease",
        Observation::Unproven(_) => "unproven",
    }
}
