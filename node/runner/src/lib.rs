//! Runs what the cluster wants to run on this node.
//!
//! ```text
//!   voters ◄─ Ask, Beat, Observe ── [Runner] ── start, stop, renew ──► children ──► guard ──► reapers
//!          ── Granted, Answer, Desired ──►     ◄── started, ready, exited ──
//! ```
//!
//! The runner decides nothing about what should run: it compares what it is told with what runs (`plan`), and acts. It acts
//! under one session at a time, and never after its lease.
//!
//! | Module | Subject |
//! | --- | --- |
//! | `session` | the main loop: gets a session, compares the desired runs with the actual ones, and reports |
//! | `lease` | when a lease ends, and why one was lost |
//! | `record` | the sessions on disk, which the next node process proves to be over |
//! | `voters` | the streams to the voters |
//! | `messages` | the orders and reports between `session` and `children` |
//! | `children` | processes: their start, readiness, stop and exit, and the connection to the guard |
//! | `worker` | the connection to a child that has a mailbox |
//! | `logs` | the output of children |

#![cfg_attr(test, allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "a test keeps no lease"))]

pub mod children;
mod error;
pub mod files;
pub mod lease;
pub mod logs;
mod messages;
mod own_folder;
pub mod record;
mod session;
pub mod task_streams;
pub mod voters;
mod worker;

pub use error::{RunnerError, Silence};
pub use messages::{ChildEvent, ChildOrder, Processes, RunStart, SignalReply, Signalled};
pub use session::{CONFIRMATION_LIMIT, Facts, Feeds, LEAVE_LIMIT, LeaseTimes, Presence, Runner, RunnerHandle};
