//! The runs that wait for a dependency. `tree/dependencies.rs` has the rules.

use std::time::Duration;

use imbl::{OrdMap, OrdSet};
use pando_protocol::ids::{Incarnation, Path};
use serde::{Deserialize, Serialize};

/// A dependency has a gate only while runs wait for it, or while one of them tries it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartGates {
    gates: OrdMap<Path, StartGate>,
    waiting: OrdMap<Path, (Duration, Path)>,
    /// The waiting children of each gate in their order. Derived from `waiting`.
    lines: OrdMap<Path, OrdSet<(Duration, Path)>>,
    /// Derived from `gates`.
    timers: OrdSet<(Duration, Path)>,
}

/// Lets the children that depend on one member start one after the other.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartGate {
    /// When the first child began to wait.
    pub since: Duration,
    /// The run that tries the dependency for all others, and when it was let through.
    pub scout: Option<(Path, Incarnation, Duration)>,
    /// Whether a scout has succeeded since the last crash or outage.
    pub is_proven: bool,
    /// No child starts before this time.
    pub opens: Duration,
    /// When the gate has to be looked at again.
    pub wake: Option<Duration>,
}

/// Where a run stands with its dependencies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum GateStage {
    /// It has none.
    #[default]
    Ungated,
    /// It has its node and its slots, but its runner does not know about it yet.
    Waiting,
    /// It may start, and its delay is over.
    Passed,
}

impl StartGates {
    /// The gates, by the path of the dependency.
    pub fn gates(&self) -> &OrdMap<Path, StartGate> {
        &self.gates
    }

    /// For each waiting child: the end of its backoff, and its gate.
    pub fn waiting(&self) -> &OrdMap<Path, (Duration, Path)> {
        &self.waiting
    }

    /// The waiting children of each gate in their order.
    pub(crate) fn lines(&self) -> &OrdMap<Path, OrdSet<(Duration, Path)>> {
        &self.lines
    }

    /// The times at which the rules must wake up, each with its member.
    pub(crate) fn timers(&self) -> &OrdSet<(Duration, Path)> {
        &self.timers
    }

    /// Replaces or removes a gate, and returns the former one.
    pub(crate) fn set_gate(&mut self, at: &Path, gate: Option<StartGate>) -> Option<StartGate> {
        let former = self.gates.remove(at);
        if let Some(wake) = former.as_ref().and_then(|gate| gate.wake) {
            self.timers.remove(&(wake, at.clone()));
        }
        if let Some(gate) = gate {
            self.timers.extend(gate.wake.map(|wake| (wake, at.clone())));
            self.gates.insert(at.clone(), gate);
        }
        former
    }

    /// The gate of a dependency, for a change that leaves its timer alone. A missing gate begins `now`.
    pub(crate) fn open(&mut self, at: &Path, now: Duration) -> &mut StartGate {
        self.gates.entry(at.clone()).or_insert_with(|| StartGate { since: now, ..StartGate::default() })
    }

    pub(crate) fn stop_timer(&mut self, at: &Path) {
        self.set_gate(at, self.gates.get(at).map(|gate| StartGate { wake: None, ..gate.clone() }));
    }

    pub(crate) fn join(&mut self, child: Path, not_before: Duration, gate: Path) {
        self.lines.entry(gate.clone()).or_default().insert((not_before, child.clone()));
        self.waiting.insert(child, (not_before, gate));
    }

    /// Takes a child out of its line, and returns its entry.
    pub(crate) fn leave(&mut self, child: &Path) -> Option<(Duration, Path)> {
        let (not_before, gate) = self.waiting.remove(child)?;
        let line = self.lines.get_mut(&gate)?;
        line.remove(&(not_before, child.clone()));
        if line.is_empty() {
            self.lines.remove(&gate);
        }
        Some((not_before, gate))
    }

    pub(crate) fn first_in_line(&self, gate: &Path) -> Option<(Duration, Path)> {
        self.lines.get(gate)?.get_min().cloned()
    }
}
