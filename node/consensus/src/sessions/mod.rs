//! Implements the leader's side of sessions.
//! It grants sessions, answers requests to renew a lease (beats), and ends sessions whose lease has run out. It also
//! sends the list of children that should run to each node's runner, which starts and stops them.
//!
//! ```text
//!   runner ◄─ streams ─► [serve] ──► proposer         new sessions, reports of nodes
//!                          │ ▲
//!                    beats ▼ │ answers, once a majority confirms the leader
//!                      [lease task] ──► proposer      the end of silent sessions
//!   guard reports its node has died ───┘
//! ```
//!
//! Every voter accepts the streams of runners, so a runner need not search for the leader. Only a leader answers. This
//! module does not decide what runs, because that follows from the replicated state.

mod beats;
mod deliveries;
mod duplicates;
#[allow(missing_docs, clippy::disallowed_methods, reason = "only for tests")]
pub mod fixture;
mod grant_limit;
mod growth;
mod lease_task;
mod leases;
mod route_feed;
mod sent;
pub mod stream;

pub use beats::forward_beat;
pub use growth::LeaseGrowth;
pub use lease_task::{LeaseTask, LeaseTaskHandle};
pub use leases::{LATE_SHARE, Leases, MARGIN};
pub use sent::SentAssignments;
pub use stream::{serve, serve_session};
