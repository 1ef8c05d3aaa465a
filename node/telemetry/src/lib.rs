//! Records traces and samples of a node's own work.
//! Other crates fill these records, and `pando-node-frontends` shows them.
//!
//! | Module | Subject |
//! | --- | --- |
//! | [`traces`] | spans and their export |
//! | [`trends`] | the samples of the last hour, for the plots of the dashboard |

#![cfg_attr(
    test,
    allow(
        clippy::disallowed_methods,
        clippy::disallowed_types,
        reason = "a test keeps no lease"
    )
)]

pub mod traces;
pub mod trends;
