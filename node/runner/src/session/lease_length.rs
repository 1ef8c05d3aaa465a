//! Changes the length of the lease, if the leader advises that, or if the node is alone or expects to be silent.

use std::time::Duration;

use pando_protocol::session::Observation;

use super::{LeaseTimes, Runner, SessionState};
use crate::messages::Processes;

impl<P: Processes> Runner<P> {
    /// Asks for a lease of at least `length` for the current session, or returns to the usual lease with `None`. The
    /// end of the lease shows when the extension holds.
    pub(super) fn extend_lease(&mut self, length: Option<Duration>) {
        if let SessionState::Held(session) = &mut self.state {
            session.lease.extend(length);
        }
        self.adapt_lease();
    }

    /// Notes the lease that a voter advises as of this log index.
    pub(super) fn learn_advice(&mut self, index: u64, lease: Duration) {
        self.advice = self.advice.max(Some((index, lease)));
        self.adapt_lease();
    }

    /// Reports a new length of the lease if one is due, and lets the connections follow the lease in use.
    pub(super) fn adapt_lease(&mut self) {
        if let SessionState::Held(session) = &mut self.state {
            if let Some((_, advised)) = self.advice {
                session.lease.advise(advised);
            }
            session.lease.set_alone(self.voters.is_this_node_alone());
            // After its first report, the session ends only on proof. A restarted node takes that from the record.
            let may_report = self.record.is_saved() && session.leaving.is_none();
            if let Some(lease) = session.lease.due_report()
                && may_report
            {
                tracing::info!(lease = ?lease.max(self.times.lease), "the length of the lease changes");
                let number = session.observe(&self.voters, self.processes.now(), Observation::Lease(lease));
                session.lease.reported(number);
            }
        }
        self.voters.stretch(self.times.factor(self.times_in_use().lease));
    }

    /// The times of the current session, or those that the next one will probably get.
    pub(super) fn times_in_use(&self) -> LeaseTimes {
        match &self.state {
            SessionState::Held(session) => session.lease.times(),
            SessionState::Asking(_) => self
                .times
                .grown_to(self.advice.map_or(Duration::ZERO, |(_, lease)| lease)),
        }
    }
}
