//! Simulates the upgrade of a node in place. Its guard lives on, and its descriptors stay open.

use std::os::fd::AsRawFd;

use pando_node::handover::{Handover, Inheritance};
use pando_node_host::handover::InheritedDescriptors;
use pando_node_runner::HandoverControl;
use pando_protocol::handover::{HANDOVER_LEASE, HandoverStage};
use pando_supervision::Cluster;

use super::Machine;
use crate::chances;
use crate::guard::Guard;
use crate::host::is_container;
use crate::surroundings::{now, trace};

/// The guard must not fence for this long after the runner has frozen.
const PROMISED_MS: u64 = 45_000;

#[derive(Default)]
pub struct PlayedHandover {
    /// How long the next program takes to start.
    start_ms: u64,
    /// When the next program starts, and what it inherits.
    pub next_program: Option<(u64, Inheritance)>,
    /// Whether the next program has a reason to exit.
    pub may_end: bool,
    pub keeps_lease_until: u64,
    was_frozen: bool,
    /// The last time at which a handover was under way.
    last_busy: Option<u64>,
}

impl Machine {
    /// Asks the runner for a handover, as the API does after its checks.
    pub fn begin_handover(&mut self, start_ms: u64) {
        let (Some(node), Some(control)) = (&self.node, self.handover_control().cloned()) else {
            return;
        };
        if control.claim() {
            node.process.spawn(async move { control.freeze_runner().await });
            self.handover.start_ms = start_ms;
        }
    }

    fn handover_control(&self) -> Option<&HandoverControl> {
        self.node.as_ref()?.handover.get()
    }

    pub fn is_handing_over(&self) -> bool {
        self.is_between_programs()
            || self
                .handover_control()
                .is_some_and(|control| matches!(control.stage(), HandoverStage::Busy(_)))
    }

    /// Whether the old program has stopped supervising, and the new one has not begun.
    pub(super) fn is_between_programs(&self) -> bool {
        self.handover_control().map_or(
            self.handover.was_frozen && self.guard.is_some(),
            HandoverControl::is_frozen,
        )
    }

    /// Whether the cluster waits for the lease of its handover. That holds for a restarted container too, because it cannot
    /// prove that its old session has ended.
    pub fn is_awaited(&self, cluster: &Cluster, is_served: bool) -> bool {
        let Some(node) = self.node_in(cluster) else {
            return false;
        };
        let held = self.guard.as_ref().and_then(Guard::lease_left).map(|(id, _)| id);
        let is_in_use = |id| {
            is_served && !self.is_handing_over() && node.current == id && (held == id || !is_container(self.index))
        };
        node.sessions
            .iter()
            .any(|(id, session)| session.lease >= HANDOVER_LEASE && !is_in_use(Some(*id)))
    }

    /// Until when the cluster may wait for this machine because of a handover. A new leader gives the whole lease again,
    /// so the time counts from the end of the faults at the earliest.
    pub fn end_of_long_lease(&self, faults_ended: u64) -> u64 {
        self.handover
            .last_busy
            .map_or(0, |at| at.max(faults_ended) + HANDOVER_LEASE.as_millis() as u64)
    }

    pub(super) fn exec(&mut self, handover: Handover, may_end: bool) {
        trace(format!("n{}: the node replaces its program", self.index + 1));
        let copies = handover
            .descriptors
            .iter()
            .map(|one| (one.as_raw_fd(), one.try_clone_to_owned().expect("a descriptor")));
        let inheritance =
            Inheritance::new(&handover.record, InheritedDescriptors(copies.collect()), None).expect("a valid record");
        self.kill_node();
        self.handover.may_end = may_end;
        self.handover.was_frozen = true;
        self.handover.next_program = Some((now() + self.handover.start_ms, inheritance));
    }

    /// Follows the handover, and starts the next program when its time has come.
    pub(super) fn start_next_program(&mut self) {
        let is_frozen = self.is_between_programs();
        if !std::mem::replace(&mut self.handover.was_frozen, is_frozen) && is_frozen && !self.has_just_slept() {
            self.handover.keeps_lease_until = now() + PROMISED_MS;
            chances::note("a handover keeps the children");
        }
        if self.is_handing_over() && !self.condition.is_paused {
            self.handover.last_busy = Some(now());
        }
        if let Some((_, inheritance)) = self.handover.next_program.take_if(|(at, _)| *at <= now()) {
            trace(format!("n{}: the new program starts", self.index + 1));
            self.start_program(
                Some(inheritance),
                self.handover.may_end || self.link.sigterm.is_cancelled(),
            );
        }
    }
}
