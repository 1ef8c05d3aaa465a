//! What follows when a process ends: its cause, who pays, and whether it restarts.

pub mod causes;
pub(crate) mod exits;
mod jobs;
mod legacy_charges;
mod liveness;
mod workers;
