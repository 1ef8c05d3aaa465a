//! Manages the files of a node's data folder: its identity, the Raft log, and snapshots of the state.
//!
//! ```text
//!   data folder
//!   ├── node.id        identity   the node and cluster that own this folder
//!   ├── log/           log        votes, entries and the commit index, each record with a checksum
//!   ├── snapshot       snapshot   the state at one position of the log
//!   ├── node.last      last_entry how much the log must hold at least
//!   ├── damaged/       aside      the four files above, from before a voter has rejoined
//!   └── *.tmp                     unfinished files, which the next start removes
//! ```
//!
//! This module only stores data, and makes no decision about the state. It cuts off an incomplete record at the end of
//! the log. Other damage gives an error that names the place (see [`log`] for the exact rule).
//! [`retention`] limits the bytes of the log by taking snapshots.

pub mod aside;
mod damage;
mod error;
pub mod format;
pub mod identity;
pub mod last_entry;
pub mod log;
pub mod retention;
pub mod snapshot;
mod wal;

pub use error::StorageError;
use pando_node_host::disk::folder;
