//! Writes, verifies and restores backup files. The public path of these modules is `pando_protocol::backup`.

pub mod file;
pub mod restore;
pub mod writer;
