//! Keeps the replicated state of a voter.
//!
//! ```text
//!   sessions ──► control ◄── raft ──► storage
//!                   ▲
//!          the rest of the node
//! ```
//!
//! [`control`] is the handle through which others propose commands and read the state, and [`raft`] serves it.
//! [`sessions`] grants the sessions of nodes and renews their leases on the leader. [`troubles`] detects what keeps the
//! cluster from working. [`file_watch`] repairs the files of a running voter.

#![cfg_attr(
    test,
    allow(
        clippy::disallowed_methods,
        clippy::disallowed_types,
        reason = "a test keeps no lease"
    )
)]

pub mod admission;
pub mod control;
pub mod file_watch;
pub mod freshness;
pub mod instruments;
pub mod raft;
pub mod schedules;
pub mod sessions;
pub mod slow_leader;
pub mod stalled_leader;
pub mod storage;
pub mod survivor;
pub mod troubles;
pub mod types;
