//! On which node a child runs, and how it waits if no node has room.

pub(crate) mod assignment;
pub mod balance;
pub mod choice;
pub(crate) mod colocation;
pub(crate) mod drained;
pub(crate) mod fit;
pub(crate) mod gathering;
mod queue;
pub(crate) mod reservations;
pub(crate) mod start_rate_limit;
mod trials;
pub(crate) mod waiting;
