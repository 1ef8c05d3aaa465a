//! Builds valid samples of every type that is sent or stored, with each variant at least once.

use pando_protocol::ids::{NodeName, Path};

mod backups;
mod deploys;
mod elements;
mod entries;
mod files;
pub mod keys;
pub mod mail;
mod messages;
mod rows;
pub mod schedules;
mod sessions;
mod specs;
pub mod state;
pub mod tokens;

pub use elements::{Elements, variables};
pub use entries::{batches, outcomes};
pub use messages::{answers, calls, items};
pub use sessions::{leader_words, obituaries, runner_words};
pub use specs::trees;

fn path() -> Path {
    "/shop/web".parse().unwrap()
}

fn node() -> NodeName {
    "n1".parse().unwrap()
}
