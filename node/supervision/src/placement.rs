//! On which node a child runs, and how it waits if no node has room.

pub(crate) mod brake;
pub mod choice;
pub(crate) mod colocation;
pub(crate) mod counted;
pub(crate) mod gathering;
pub(crate) mod reservations;
pub(crate) mod waiting;
