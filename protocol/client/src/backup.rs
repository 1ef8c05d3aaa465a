//! Writes, verifies and restores backup files.

pub mod file;
pub mod restore;
pub mod writer;
