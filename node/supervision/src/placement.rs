//! Chooses the node on which a child runs, and queues the child if no node has enough free slots.

pub(crate) mod assignment;
pub mod balance;
pub mod choice;
pub(crate) mod colocation;
pub(crate) mod drained;
pub(crate) mod exclusion;
pub mod failed_nodes;
pub(crate) mod fit;
pub(crate) mod gathering;
pub(crate) mod homes;
mod left_folders;
pub(crate) mod pinned;
pub(crate) mod ports;
mod queue;
pub(crate) mod reservations;
pub(crate) mod start_rate_limit;
mod trials;
pub(crate) mod waiting;
