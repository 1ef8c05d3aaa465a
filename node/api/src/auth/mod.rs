//! Decides who calls, and what that caller may do.

pub(crate) mod caller;
pub(crate) mod certificates;
pub(crate) mod permissions;
pub(crate) mod revert_rights;
