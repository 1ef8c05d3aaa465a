//! The leader's half of sessions: grants them, answers beats, ends those that fall silent, and tells runners what should
//! run.
//!
//! ```text
//!   runner ◄─ streams ─► [serve] ──► proposer         grants, observations
//!                          │ ▲
//!                    beats ▼ │ answers, after a proof
//!                        [keeper] ──► proposer        the end of silent sessions
//!   guard of a dead node ── obituary ──┘
//! ```
//!
//! Every voter serves streams, so that a runner need not find the leader; only the confirmed leader speaks. Nothing here
//! decides what runs: that is derived from the state.

mod beats;
mod deliveries;
#[cfg(test)]
pub(crate) mod fixture;
mod keeper;
mod leases;
mod rivals;
mod sent;
pub(crate) mod stream;

pub use beats::take_beat;
pub use keeper::{KeeperHandle, LeaseKeeper};
pub use leases::{Leases, MARGIN};
pub use sent::SentAssignments;
pub use stream::{attend, serve};
