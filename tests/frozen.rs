//! Nodes whose file system is frozen.
