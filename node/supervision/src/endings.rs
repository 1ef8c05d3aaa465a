//! What follows when a child ends: the cause, the restart type, the restart intensity and the backoff.

pub mod causes;
pub(crate) mod exits;
mod workers;
