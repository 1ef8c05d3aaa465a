//! The whole desired state of a node, put together from the changes that one voter has sent.

use imbl::OrdMap;
use pando_protocol::ids::{Incarnation, SessionId};
use pando_protocol::session::{Desired, DesiredChanges};
use pando_supervision::desired::{Assignment, gather};

/// What should run and end here. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Assignments(OrdMap<Incarnation, Assignment>);

impl Assignments {
    /// Those of a whole desired state.
    pub fn of(desired: &Desired) -> Self {
        let mut all = Self::default();
        all.put(desired);
        all
    }

    /// Goes on to the next state.
    pub fn change(&mut self, changes: &DesiredChanges) {
        for gone in &changes.gone {
            self.0.remove(gone);
        }
        self.put(&changes.changed);
    }

    /// How many runs are named.
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// All of them, as the leader would have sent them.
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

/// Lets the workers of a pool share one copy of their spec again, after each has come with its own.
pub fn share_specs(desired: &mut Desired) {
    for at in 1..desired.run.len() {
        if desired.run[at].spec == desired.run[at - 1].spec {
            desired.run[at].spec = desired.run[at - 1].spec.clone();
        }
    }
}
