//! Defines the events that can trigger a fault. A fault at a random time would miss steps that are short or rare.

use std::sync::Mutex;

use clap::ValueEnum;

use crate::surroundings::shared;

/// Something that happens on one machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Trigger {
    /// Its guard gets the order to start a child.
    Start,
    /// A child gets its stop signal.
    Stop,
    /// A child ends.
    Exit,
    /// A worker gets a message.
    Delivery,
    /// A worker reports a result.
    Result,
    /// Its node gets a session.
    Session,
    /// The length of its lease changes.
    Lease,
    /// Its voter enters a new term.
    Term,
    /// Its voter takes office as the leader.
    Elected,
    /// Its voter begins a log file.
    LogFile,
    /// Its voter writes a snapshot, or has received one.
    Snapshot,
    /// Its voter changes the members of the cluster.
    Members,
}

/// The beginnings of the log lines that show an event.
pub const LOGGED: [(Trigger, &str); 5] = [
    (Trigger::Session, "a session is granted"),
    (Trigger::Lease, "the length of the lease changes"),
    (Trigger::Elected, "this node leads"),
    (Trigger::Snapshot, "replaced the state with a snapshot"),
    (Trigger::Members, "the membership is changed"),
];

static HAPPENED: Mutex<Vec<(Trigger, usize)>> = Mutex::new(Vec::new());

/// Notes an event on the machine whose code runs.
pub fn note(trigger: Trigger) {
    let machine = shared().current;
    HAPPENED.lock().expect("a lock").push((trigger, machine));
}

/// The events since the last call, each with its machine.
pub fn take() -> Vec<(Trigger, usize)> {
    std::mem::take(&mut HAPPENED.lock().expect("a lock"))
}

impl Trigger {
    /// The name in a written fault.
    pub fn name(self) -> String {
        self.to_possible_value().expect("no event is hidden").get_name().into()
    }
}
