//! Starts supervisors and their children. `stopping.rs` and `escalation.rs` have the other changes of phase.
//!
//! ```text
//!            start                     crash beyond the budget             all children down
//!   Down ───────────► Up ─────────────────────────────────────► Stopping ───────────────────► parent decides
//!    ▲                 ▲  delay over                                                             │
//!    │                 └─────────── Delayed ◄────────────────── within the parent's budget ──────┤
//!    └──────────────────────────────────────────── Failed (a root) ◄── no parent ───────────────┘
//! ```
//!
//! Children start in parallel, or in order if they form a group. They stop one after the other, in reverse start order.
//! The workers of a pool stop in parallel.

use std::time::Duration;

use pando_protocol::ids::Path;

use crate::command::EventKind;
use crate::placement::start_rate_limit::start_delays_below_supervisor;
use crate::state::agenda::FollowUp;
use crate::state::cluster::{Body, DownReason, Group, Member, ProcessPhase, SupervisorPhase};
use crate::state::groups::is_group;
use crate::state::intensity::Window;
use crate::state::transition::Transition;
use crate::tree::ended_on_purpose::stays_down_in_recovery;

impl Transition<'_> {
    /// Starts a member that is down and everything below it, unless an operator has stopped the member. Sleeping
    /// workers stay asleep.
    pub fn start(&mut self, path: &Path) {
        self.start_after(path, Duration::ZERO);
    }

    /// Starts a member that is down and everything below it, unless an operator has stopped the member. A process is
    /// placed on a node only after `start_delay`. A supervisor ignores that delay, and computes one for each of its
    /// children from the cluster's limit on the rate of starts.
    fn start_after(&mut self, path: &Path, start_delay: Duration) {
        let member = self.member(path);
        if member.removed || (member.is_postponed() && member.is_down()) {
            return;
        }
        let held = member.is_held();
        match &mut member.body {
            Body::Process(process) => match process.phase {
                ProcessPhase::Assigned(_) | ProcessPhase::Pending(_) | ProcessPhase::Down(DownReason::Asleep) => {}
                ProcessPhase::Down(_) if held => process.phase = ProcessPhase::Down(DownReason::Held),
                ProcessPhase::Down(_) => self.start_process(path, start_delay),
            },
            Body::Supervisor(supervisor) => match supervisor.phase {
                SupervisorPhase::Up { .. } | SupervisorPhase::Stopping { .. } => {}
                _ if held => self.set_down(path, DownReason::Held),
                SupervisorPhase::Down(_) | SupervisorPhase::Delayed { .. } | SupervisorPhase::Failed(_) => {
                    self.start_supervisor(path);
                }
            },
        }
    }

    fn start_supervisor(&mut self, path: &Path) {
        self.cancel_timer(path);
        let since = self.now();
        let supervisor = self.supervisor_for_review(path);
        supervisor.phase = SupervisorPhase::Up {
            since,
            group: Group::Settled,
        };
        supervisor.window = Window::default();
        let children = supervisor.children.clone();
        self.event(EventKind::SupervisorStarted, Some(path), None, format!("{path} is up"));
        // Run placement again. The supervisor's finished children will now run again, which changes which children have
        // to be placed or moved together.
        self.agenda.add(FollowUp::OfferFreeSlots);
        let is_recovery = self.cluster.starts_in_recovery(path);
        for id in children.iter() {
            let child = self.member(&path.child(id));
            child.forget_failures();
            if let Body::Process(process) = &mut child.body
                && !is_recovery
            {
                process.passed_jobs.clear();
            }
        }
        if is_group(&self.cluster, path) {
            return self.begin_group(path);
        }
        let start_delays = start_delays_below_supervisor(self.cluster.records().head, children.len());
        for (id, start_delay) in children.iter().zip(start_delays) {
            let child = path.child(id);
            if !self.keep_down_in_recovery(&child) {
                self.start_after(&child, start_delay);
            }
        }
    }

    /// Keeps a child down if its supervisor recovers and the child has ended on purpose. Returns whether it does.
    pub(super) fn keep_down_in_recovery(&mut self, child: &Path) -> bool {
        let Some(reason) = stays_down_in_recovery(&self.cluster, child) else {
            return false;
        };
        self.release_reservations_below(child);
        self.set_down(child, reason);
        true
    }
}

impl Member {
    /// Clears the crashes from the member's own budget, and resets its backoff.
    pub(crate) fn forget_failures(&mut self) {
        self.delays = 0;
        self.at_cap = 0;
        self.unpaid = 0;
        if let Body::Process(process) = &mut self.body {
            process.window = Window::default();
            process.refused_by.clear();
        }
    }
}
