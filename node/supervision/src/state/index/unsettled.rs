//! Indexes the members that may keep their tree from being whole, so that judging a spec needs no full scan.

use imbl::OrdSet;
use pando_protocol::ids::Path;

use crate::state::cluster::{Body, DownReason, Group, Member, ProcessPhase, SupervisorPhase};
use crate::state::policies::has_succeeded;

/// An entry depends only on its own member. A child that waits for its supervisor needs none, because that supervisor
/// has one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Unsettled(OrdSet<Path>);

impl Unsettled {
    pub fn all(&self) -> &OrdSet<Path> {
        &self.0
    }

    pub(super) fn update(&mut self, path: &Path, member: Option<&Member>) {
        let is_listed = member.is_some_and(|member| is_unsettled(path, member));
        // A write copies parts of a shared set.
        if is_listed == self.0.contains(path) {
            return;
        }
        if is_listed {
            self.0.insert(path.clone());
        } else {
            self.0.remove(path);
        }
    }
}

fn is_unsettled(path: &Path, member: &Member) -> bool {
    if member.has_failed_alone() || member.conviction().is_some() {
        return true;
    }
    match &member.body {
        Body::Process(process) => match &process.phase {
            ProcessPhase::Pending(_) => true,
            ProcessPhase::Assigned(run) => !(run.serves() || run.stops_for_sleep()) || process.spec.job.is_some(),
            ProcessPhase::Down(_) if process.spec.cron().is_some() || has_succeeded(member) => member.is_postponed(),
            ProcessPhase::Down(DownReason::Finished | DownReason::Rule | DownReason::Failed) => true,
            ProcessPhase::Down(DownReason::Held | DownReason::Supervisor | DownReason::Asleep) => {
                process.spec.job.is_some() || member.is_postponed()
            }
        },
        Body::Supervisor(supervisor) => match &supervisor.phase {
            SupervisorPhase::Up { group, .. } => *group != Group::Settled,
            SupervisorPhase::Down(_) => path.depth() == 1 || member.is_postponed(),
            SupervisorPhase::Delayed { .. } | SupervisorPhase::Stopping { .. } | SupervisorPhase::Failed(_) => true,
        },
    }
}
