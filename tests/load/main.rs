//! Tests real nodes under load and at their limits.
//! The tests run one at a time, because each may use the whole machine.

mod leases;
mod limits;
mod memory;
mod reads;
mod stack;

static MACHINE: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
