//! Provides helpers for the invariant checks in `tests/rules_harness/src/invariants.rs`. A node never calls them.

use std::time::Duration;

use pando_protocol::ids::{NodeName, Path};

pub use crate::placement::choice::{can_return, can_return_alone, choose, choose_for_move, is_reserved};
use crate::report::waiting::{WaitReasons, waiting};
pub use crate::state::clients::weight;
use crate::state::cluster::{Cluster, Member};
pub use crate::state::groups::{colocated_by, processes_to_start, returns_with_its_group, stays_with};
pub use crate::state::index::the_indexes_match_the_state;
pub use crate::state::queries::{free, is_held_or_removed, is_settled, is_startable};
use crate::state::transition::Transition;

/// If there is too much work for one command, a timer continues the rest after this delay.
pub const NEXT_STEP: Duration = crate::state::steps::NEXT_STEP;
/// A blocked rolling update tries again after this time.
pub const UPDATE_RETRY: Duration = crate::tree::rollouts::RECHECK;

/// Returns a copy of the state after an attempt to move every run off the drained nodes. Normally an index selects the
/// runs that can move, and only those are tried. Tests use this copy to check that the index misses none.
pub fn after_all_possible_moves(cluster: &Cluster) -> Cluster {
    let mut moved = cluster.clone();
    Transition::new(&mut moved, 0).try_every_move();
    moved
}

/// Whether the nodes have room for all members of a group that waits to start.
pub fn group_fits(cluster: &Cluster, group: &Path) -> bool {
    Transition::new(&mut cluster.clone(), 0)
        .reserve_for_group(group)
        .is_ok()
}

/// A function that says what a member waits for.
pub fn waiting_reasons(cluster: &Cluster) -> impl FnMut(&Path, &Member) -> Option<String> {
    let mut known = WaitReasons::default();
    move |path, member| waiting(cluster, path, member, &mut known)
}

/// Returns a copy of the state in which every tree, node, member and mailbox was processed as if it had just changed.
/// If no work was pending, the copy must equal the original. A difference shows that some rule forgot to schedule the
/// work that follows from its change.
pub fn after_reviewing_everything(cluster: &Cluster) -> Cluster {
    let mut reviewed = cluster.clone();
    let mut change = Transition::new(&mut reviewed, 0);
    change.review_everything();
    change.work_off_agenda();
    reviewed
}

/// Returns a copy of the state after a rule that only ends the drain of a node, and adds no follow-up work itself.
pub fn after_bare_undrain(cluster: &Cluster, node: &NodeName) -> Cluster {
    let mut changed = cluster.clone();
    let mut change = Transition::new(&mut changed, 0);
    change.node(node).drained = false;
    change.work_off_agenda();
    changed
}
