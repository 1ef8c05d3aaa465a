//! Decides which children stay down when their supervisor recovers.
//! Any other start of a supervisor starts all its children, as in OTP.

use pando_protocol::ids::Path;
use pando_protocol::spec::Restart;

use crate::state::cluster::{Cluster, DownReason, SupervisorPhase, Then};
use crate::state::groups::is_group;
use crate::state::subtree::entries_within;

/// The reason for which a child stays down when its supervisor starts during a downtime, if it does.
pub(crate) fn stays_down_in_recovery(cluster: &Cluster, child: &Path) -> Option<DownReason> {
    let supervisor = child.parent()?;
    if !cluster.starts_in_recovery(&supervisor) || cluster.is_cron_job(child) {
        return None;
    }
    let member = cluster.member(child)?;
    // The key `restart` of a pool or template is meant for its processes.
    let is_pool = member.is_template() || member.supervisor().is_some_and(|own| own.is_pool);
    let is_temporary = member.restart == Restart::Temporary && !is_pool;
    match member.down_reason()? {
        // The later members of a group may need what a transient one prepares, so it runs as in any group restart.
        DownReason::Finished if !is_temporary && is_group(cluster, &supervisor) => None,
        reason @ (DownReason::Finished | DownReason::Rule) => Some(reason),
        DownReason::Failed if cluster.recovery_of(child).is_none() => Some(DownReason::Failed),
        DownReason::Supervisor if is_temporary && member.supervisor().is_some() && has_run(cluster, child) => {
            Some(DownReason::Finished)
        }
        DownReason::Failed | DownReason::Supervisor | DownReason::Held | DownReason::Asleep => None,
    }
}

/// Whether an escalation stops this child, and a recovery may follow. The child must then remember if it has ended
/// for good.
pub(crate) fn is_stopped_before_recovery(cluster: &Cluster, child: &Path) -> bool {
    let fails = |phase: &SupervisorPhase| {
        matches!(
            phase,
            SupervisorPhase::Stopping {
                then: Then::Fail(_),
                ..
            }
        )
    };
    let mut from_failing = cluster.above(child).skip_while(|(_, above)| !fails(&above.phase));
    from_failing.any(|(at, _)| cluster.recovery_of(at).is_some())
}

fn has_run(cluster: &Cluster, supervisor: &Path) -> bool {
    entries_within(&cluster.members, supervisor).any(|(_, member)| !member.history.is_empty())
}
