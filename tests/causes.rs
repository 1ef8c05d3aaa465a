//! Partial faults, and how Pando names their causes.
