//! Tests Pando's main promises on real nodes, as a part of `cargo quick-test`.
//!
//! A test here takes a few seconds, and passes on a busy machine. It needs no root, no fixed port and no program that the README
//! does not name. Other tests of real nodes belong in `tests/cli` or `tests/cluster`.

mod attempts;
mod changing;
mod deploying;
mod drains;
mod failover;
mod groups;
mod logs;
mod mail;
mod reading;
mod restart_budgets;
mod restarts;
#[path = "../simulator/scenarios/running.rs"]
mod running;
mod schedules;
mod simulator;
mod updates;
