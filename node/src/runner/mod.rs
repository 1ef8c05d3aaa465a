//! Runs what the cluster wants to run on this node.
//!
//! ```text
//!   voters ◄─ Ask, Beat, Observe ── [Runner] ── start, stop, renew ──► children ──► guard ──► reapers
//!          ── Granted, Answer, Desired ──►     ◄── started, ready, exited ──
//! ```
//!
//! The runner decides nothing about what should run: it compares what it is told with what runs (`plan`), and acts. It acts
//! under one session at a time, and never after its lease.

pub mod assignments;
pub mod children;
mod environment;
mod error;
mod guard_watch;
mod kept;
pub mod lease;
pub mod lease_loss;
mod link;
pub mod local;
pub mod logs;
mod loss;
mod messages;
mod oom;
mod outbox;
pub mod place;
mod probe;
mod ready;
pub mod record;
mod run;
mod run_table;
mod runs;
mod session;
mod start;
pub mod voters;
mod worker;

pub use error::{RunnerError, Silence};
pub use messages::{ChildEvent, ChildOrder, Processes, RunStart, SignalReply, Signalled};
pub use session::{Facts, Feeds, LAST_WORD_LIMIT, LEAVE_LIMIT, LeaseTimes, Presence, Runner, RunnerHandle};
