//! The questions that the invariants in `tests/simulation/src/invariants.rs` ask the rules. A node never calls them.

use std::time::Duration;

use pando_protocol::ids::Path;

pub use crate::placement::choice::{can_return, can_return_alone, choose, is_reserved};
use crate::report::waiting::{WaitReasons, waiting};
pub use crate::state::clients::weight;
use crate::state::cluster::{Cluster, Member};
pub use crate::state::groups::{colocated_by, processes_to_start, returns_with_its_group, stays_with};
pub use crate::state::index::the_indexes_match_the_state;
pub use crate::state::queries::{free, is_held_or_removed, is_settled, is_startable};
use crate::state::transition::Transition;

/// Work that does not fit into one step continues after this time.
pub const NEXT_STEP: Duration = crate::state::steps::NEXT_STEP;
/// A blocked rolling update tries again after this time.
pub const UPDATE_RETRY: Duration = crate::tree::rollouts::RECHECK;

/// The state after each run on a drained node has tried to move, without the help of an index.
pub fn after_all_possible_moves(cluster: &Cluster) -> Cluster {
    let mut trial = cluster.clone();
    Transition::new(&mut trial, 0).try_every_move();
    trial
}

/// Whether all members of a waiting group would find places.
pub fn group_fits(cluster: &Cluster, group: &Path) -> bool {
    Transition::new(&mut cluster.clone(), 0).reserve_for_group(group).is_ok()
}

/// A function that says what a member waits for.
pub fn waiting_reasons(cluster: &Cluster) -> impl FnMut(&Path, &Member) -> Option<String> {
    let mut known = WaitReasons::default();
    move |path, member| waiting(cluster, path, member, &mut known)
}

/// The state after the rules have reviewed every tree, node, member and mailbox. If no rule has forgotten its follow-up
/// work, this changes nothing in a state that is at rest.
pub fn after_reviewing_everything(cluster: &Cluster) -> Cluster {
    let mut reviewed = cluster.clone();
    let mut change = Transition::new(&mut reviewed, 0);
    change.review_everything();
    change.work_off_agenda();
    reviewed
}
