//! Real nodes under load and at their limits. These tests take turns, because each of them may use the whole machine.

mod beats;
mod limits;
mod memory;
mod reads;
mod stack;

static MACHINE: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
