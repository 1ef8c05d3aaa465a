//! Rebuilds the whole list of runs that the leader assigns to this node from the incremental changes that it sends.

use imbl::OrdMap;
use pando_protocol::ids::{Incarnation, SessionId};
use pando_protocol::session::{Desired, DesiredChanges};
use pando_supervision::desired::{Assignment, gather};

/// The runs that should run or end on this node. The value is cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Assignments(OrdMap<Incarnation, Assignment>);

impl Assignments {
    /// The assignments of a whole desired state.
    pub fn of(desired: &Desired) -> Self {
        let mut all = Self::default();
        all.put(desired);
        all
    }

    /// Applies an incremental update from the leader, which adds, changes and removes runs.
    pub fn change(&mut self, changes: &DesiredChanges) {
        for gone in &changes.gone {
            self.0.remove(gone);
        }
        self.put(&changes.changed);
    }

    /// The number of runs that the desired state names.
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Builds the complete list of runs for this node, as the leader would have sent it in one message.
    pub fn whole(&self, session: SessionId, index: u64) -> Desired {
        let mut desired = gather(session, index, self.0.values().cloned());
        desired.run.sort_by(|a, b| a.path.cmp(&b.path));
        desired.end.sort();
        desired
    }

    fn put(&mut self, desired: &Desired) {
        let ending = desired.end.iter().cloned().map(Assignment::End);
        for assignment in desired.run.iter().cloned().map(Assignment::Run).chain(ending) {
            self.0.insert(assignment.incarnation(), assignment);
        }
    }
}

/// Lets the workers of a pool share one copy of their spec, because decoding gives each worker its own copy.
pub fn share_specs(desired: &mut Desired) {
    for at in 1..desired.run.len() {
        if desired.run[at].spec == desired.run[at - 1].spec {
            desired.run[at].spec = desired.run[at - 1].spec.clone();
        }
    }
}
