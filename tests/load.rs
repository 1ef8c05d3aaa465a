//! Real nodes under load and at their limits. These tests take turns, because each of them may use the whole machine.

#[path = "load/beats.rs"]
mod beats;
#[path = "load/limits.rs"]
mod limits;
#[path = "load/memory.rs"]
mod memory;
#[path = "load/reads.rs"]
mod reads;
#[path = "load/stack.rs"]
mod stack;

static MACHINE: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
