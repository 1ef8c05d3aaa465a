//! Records the events that children and clients really saw. The checks compare the cluster's state with this record.

use std::collections::{BTreeMap, BTreeSet};

use pando_protocol::ids::{Incarnation, SessionId};

use crate::workload::Report;
use crate::workload::data::StoredData;

#[derive(Debug, Default)]
pub struct GroundTruth {
    /// How many messages clients have tried to send.
    pub offered: u64,
    /// The names of the messages that the cluster has acknowledged.
    pub acknowledged: BTreeSet<String>,
    /// The names of the messages that were sent with a key.
    pub keyed: BTreeSet<String>,
    /// The names of the messages that a worker has finished.
    pub handled: BTreeSet<String>,
    /// How often each poison message has crashed a worker.
    pub poisonings: BTreeMap<String, u32>,
    /// How often the program `crasher` has crashed.
    pub crashes: u32,
    /// Whether the dependency of the program `needy` is away.
    pub is_dependency_away: bool,
    /// Whether the database of the tasks and of the program `fragile` is away.
    pub is_database_away: bool,
    /// What the programs of the drawn workload have done in this millisecond.
    pub reports: Vec<Report>,
    /// What the child with `place.stay` has stored.
    pub stored: StoredData,
    /// The crashes of this millisecond.
    pub new_crashes: Vec<Crash>,
    /// The children that have started in this millisecond.
    pub started: Vec<(String, Incarnation)>,
    /// The paths of the jobs that have succeeded.
    pub succeeded: BTreeSet<String>,
    /// The machine and path of each healthy child that was stopped or killed in this millisecond.
    pub interrupted: Vec<(usize, String)>,
}

#[derive(Debug)]
pub struct Crash {
    /// The name of the poison message. The program `crasher` has none.
    pub message: Option<String>,
    pub session: SessionId,
    /// Whether the node had already told the worker to stop.
    pub is_during_stop: bool,
}
