//! On which node a child runs, and how it waits if no node has room.

pub(crate) mod assignment;
pub mod balance;
pub(crate) mod brake;
pub mod choice;
pub(crate) mod colocation;
pub(crate) mod drained;
pub(crate) mod fit;
pub(crate) mod gathering;
mod queue;
pub(crate) mod reservations;
mod trials;
pub(crate) mod waiting;
