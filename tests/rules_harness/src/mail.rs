//! Simulates mailboxes with many fake runners and workers in one process, on virtual time and from a seed.
//!
//! ```text
//!   sim ── commands ──► apply ──► invariants
//!    ▲  machines: runners, workers and what messages do to them
//!    └── model: predicts the charges by docs/failed-messages.md, and is compared with the state after each step
//! ```
//!
//! Only the choice of who gets what comes from the state; the model checks that it was allowed.

pub mod drive;
pub mod machines;
pub mod model;
pub mod sim;
pub mod story;
