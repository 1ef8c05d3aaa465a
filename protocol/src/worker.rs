//! What a worker and its node say to each other: one JSON object a line, over the Unix socket in `$PANDO_SOCKET`. See
//! `docs/workers.md`.
//!
//! ```text
//!   node ── message, stop, error ──► worker        one connection a run; the worker connects
//!        ◄── ready, started, progress, done, failed, returned ──
//! ```
//!
//! A child has a socket if its spec has a `mailbox`. Both sides ignore unknown fields.
//!
//! [`ToWorker`] and [`FromWorker`] are the lines, and [`Worker`] is the worker's side of the connection. Most programs need
//! only [`serve`], and [`TestMessage`] for their tests.

pub(crate) mod child;
mod client;
mod effects;
mod lines;
mod outcome;
mod repair;
mod testing;
mod typed;
mod words;

use std::time::Duration;

pub use client::{Progress, SOCKET_VARIABLE, Worker, WorkerError};
pub use effects::parse_follow_ups;
pub use lines::{Line, Lines};
pub use outcome::{Failure, Reply};
pub use testing::{TestMessage, TestOutcome};
pub use typed::{Incoming, Outgoing, serve};
pub use words::{Delivery, FromWorker, Message, MessageDetails, ToWorker};

use crate::types::mail::MAX_PAYLOAD;
use crate::types::mail::effects::{MAX_EFFECTS, MAX_STATE};

/// Most bytes of a line from a worker: the largest effects, in which JSON escapes every byte, and room for the other fields.
pub const MAX_LINE: usize = MAX_EFFECTS * 6 + (64 << 10);
/// Most bytes of a line to a worker: text of control characters alone grows by six in JSON.
pub const MAX_LINE_TO_WORKER: usize = (MAX_PAYLOAD + MAX_STATE) * 6 + (256 << 10);
/// Lines that a worker may send one after the other that cannot be taken.
pub const NONSENSE_IN_A_ROW: u32 = 10;
/// Lines that a worker may send altogether that cannot be taken.
pub const NONSENSE_IN_A_RUN: u32 = 100;
/// How long a worker may take from its start to its `ready`, where its spec says no other measure of being ready.
pub const READY_WITHIN: Duration = Duration::from_secs(10);
