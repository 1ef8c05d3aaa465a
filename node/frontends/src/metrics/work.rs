//! Exports metrics about this voter's own work and its queues.

use pando_node_consensus::control::Control;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};

/// Registers how long its work takes, what waits for it, and what it keeps on disk.
pub(super) fn of_work(registry: &mut Registry, control: &Control) {
    let instruments = &control.instruments;
    let durations = [
        (
            "commit",
            "Time from proposing an entry to Raft until its outcome is known, on the leader",
            &instruments.commit,
        ),
        (
            "log_sync",
            "Time from an append to the log to the end of the fsync that covers it",
            &instruments.sync,
        ),
        (
            "apply",
            "Time to apply all commands of an entry to the state",
            &instruments.apply,
        ),
        (
            "snapshot",
            "Time to write and verify a snapshot in the background",
            &instruments.snapshot,
        ),
    ];
    for (name, help, durations) in durations {
        registry.register_with_unit(name, help, Unit::Seconds, durations.histogram());
    }
    let mut gauge = |name: &str, help: &str, unit: Option<Unit>, value: u64| {
        let gauge: Gauge = Gauge::default();
        gauge.set(i64::try_from(value).unwrap_or(i64::MAX));
        match unit {
            Some(unit) => registry.register_with_unit(name, help, unit, gauge),
            None => registry.register(name, help, gauge),
        }
    };
    let term = control.leadership.borrow().term;
    gauge(
        "raft_term",
        "The term of Raft that this voter knows: it rises with each election",
        None,
        term,
    );
    let (waiting, mail) = control.waiting();
    gauge(
        "proposals_waiting",
        "Commands that wait for the proposer, not counting messages",
        None,
        waiting,
    );
    gauge(
        "mail_on_its_way",
        "Bytes of messages and of reports about them that are waiting to enter the log; at most 8 MiB",
        Some(Unit::Bytes),
        mail,
    );
    let on_disk = *control.on_disk.borrow();
    gauge(
        "log",
        "Size of the Raft log on disk, updated every second",
        Some(Unit::Bytes),
        on_disk.log,
    );
    gauge(
        "last_snapshot",
        "Size of the newest snapshot on disk",
        Some(Unit::Bytes),
        on_disk.snapshot,
    );
}
