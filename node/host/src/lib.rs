//! Provides the services that all parts of a node use: threads, disk, memory and connections.
//!
//! | Module | Subject |
//! | --- | --- |
//! | [`threads`], [`disk`], [`memory`] | the threads, the disk and the memory of this process |
//! | [`transport`], [`directory`], [`peer`] | the connections to other nodes, their addresses, and the calls between nodes |
//! | [`builds`], [`restart`] | which program runs, and whether it should start again after a failure |

#![cfg_attr(
    test,
    allow(
        clippy::disallowed_methods,
        clippy::disallowed_types,
        reason = "a test keeps no lease"
    )
)]

pub mod builds;
pub mod deadline;
pub mod directory;
pub mod disk;
pub mod handover;
pub mod memory;
pub mod peer;
pub mod restart;
pub mod simulated;
pub mod threads;
pub mod transport;
