//! Provides the tests of the rules with fake runners, virtual time, and reference models that check each step.
//!
//! ```text
//!   World (stories) ─────┐
//!                        ├──► Sim: one cluster, fake runners ──► apply ──► invariants, ledger, copies, twice
//!   Generator (seeds) ───┘
//! ```
//!
//! Nothing here uses a clock or the system's randomness: a seed decides the whole run.

pub mod application;
pub mod command_versions;
pub mod copies;
pub mod coverage;
pub mod drains;
pub mod finishing;
pub mod fleet;
pub mod generator;
pub mod groups;
pub mod healing;
pub mod jobs;
pub mod ledger;
pub mod load;
pub mod names;
pub mod on_demand;
pub mod outages;
pub mod pairs;
pub mod payers;
pub mod picture;
pub mod places;
pub mod planned;
pub mod policies;
pub mod ports;
pub mod recorded;
pub mod recovery;
pub mod removal_waits;
pub mod replay;
pub mod returns;
pub mod rng;
pub mod runner;
pub mod sim;
pub mod sizes;
pub mod sleep;
pub mod specs;
pub mod stored;
pub mod trees;
pub mod unreachable;
pub mod world;

/// Whether `PANDO_LONG=1` asks for the full amount of random sequences and for the slow checks.
pub fn is_long_run() -> bool {
    std::env::var("PANDO_LONG").is_ok_and(|value| value == "1")
}
