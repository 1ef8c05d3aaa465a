//! Lists the subcommands of `pando`. Each has one file with its flags and its implementation.

pub mod alert;
pub mod apply;
pub mod ask;
pub mod certs;
pub mod check;
pub mod cluster;
pub mod completions;
pub mod context;
pub mod dashboard;
pub mod dead_letters;
pub mod delete;
pub mod despawn;
#[cfg(target_os = "linux")]
pub mod dev;
pub mod diff;
pub mod events;
pub mod exec;
pub mod explain;
pub mod history;
pub mod init;
pub mod instances;
pub mod job;
pub mod kill;
#[cfg(any(test, not(target_os = "linux")))]
mod linux_only;
pub mod logs;
pub mod mailbox;
pub mod man;
pub mod message;
pub mod node;
pub mod quarantine;
pub mod rebalance;
pub mod rehome;
pub mod reload;
pub mod restart;
pub mod revert;
pub mod run;
pub mod scale;
pub mod schedule;
pub mod send;
pub mod setup;
pub mod spawn;
pub mod spec;
pub mod start;
pub mod state;
pub mod status;
pub mod stop;
pub mod token;
pub mod top;
pub mod tree;
pub mod wait;
#[cfg(target_os = "linux")]
pub mod work;

#[cfg(not(target_os = "linux"))]
pub use self::linux_only::{dev, work};
