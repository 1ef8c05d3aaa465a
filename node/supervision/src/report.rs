//! What people see of the state. Nothing here changes it.

pub(crate) mod explain;
pub mod views;

pub use views::*;
