//! Handles the end of a run: finds its cause, charges a budget or a message, and decides whether the child restarts.

pub mod causes;
pub(crate) mod exits;
mod jobs;
mod legacy_charges;
mod liveness;
mod sleep;
mod workers;
