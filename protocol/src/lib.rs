//! What Pando's processes say to each other: names, specs, causes, messages, and the one codec for wire and disk.
//!
//! ```text
//!   pando (CLI) ── message ──► node        node ── session ──► leader's node
//!        │                                   │
//!        └── spec files ► TreeSpec ◄─────────┘        every byte of it through `codec`
//! ```
//!
//! No rules live here (see `pando-supervision`) and nothing here starts a process. The feature `client` adds identities
//! and QUIC with mutual TLS, the feature `spec-files` the reader of TOML and JSON specs, the feature `worker` what
//! workers and nodes say to each other and the worker's side of it; `golden` is for tests.

pub mod added;
pub mod backup;
pub mod cause;
#[cfg(feature = "worker")]
pub mod child;
#[cfg(feature = "client")]
pub mod client;
pub mod codec;
#[cfg(feature = "spec-files")]
pub mod cron;
mod cron_fields;
pub mod deploy;
pub mod files;
#[cfg(any(test, feature = "golden"))]
pub mod golden;
pub mod human;
pub mod ids;
pub mod input;
pub mod job;
#[cfg(feature = "json")]
pub mod json;
pub mod keyed;
pub mod live;
pub mod logs;
pub mod mail;
pub mod message;
pub mod on_demand;
pub mod operation;
pub mod package;
#[cfg(feature = "client")]
pub mod page;
pub mod readiness;
pub mod rejection;
#[cfg(feature = "client")]
pub mod replace;
pub mod role;
pub mod safe_text;
pub mod schedule;
pub mod sentences;
pub mod service;
pub mod session;
pub mod spec;
#[cfg(feature = "spec-files")]
pub mod spec_file;
pub mod task_streams;
pub mod timestamp;
pub mod token;
pub mod trouble;
pub mod view;
#[cfg(feature = "worker")]
pub mod worker;
