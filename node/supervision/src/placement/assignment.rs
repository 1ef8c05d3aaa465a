//! Assigns a node and a new incarnation to a waiting child, and reserves slots for the members of a waiting group.

use std::cell::LazyCell;
use std::time::Duration;

use pando_protocol::ids::{Incarnation, NodeName, Path, SessionId};

use crate::command::EventKind;
use crate::placement::choice::{choose, has_reservation};
use crate::placement::drained::{
    beside_those_that_wait_for_it, can_use_drained_reservation, drained_reservations, has_drained_reservation,
};
use crate::placement::reservations::no_place;
use crate::placement::start_rate_limit::is_limited_by_receiver;
use crate::state::agenda::FollowUp;
use crate::state::cluster::{Cluster, Group, ProcessPhase, Run, RunOutage, Stage};
use crate::state::dependency_waits::DependencyStage;
use crate::state::groups::{Requirements, colocated_by, processes_to_start, stays_with};
use crate::state::queries::is_drained;
use crate::state::steps::CHILD;
use crate::state::text::human;
use crate::state::transition::Transition;
use crate::versions::INDEXED_PLACEMENT;

impl Transition<'_> {
    /// Places a waiting child or group. If no node can take it, it keeps waiting, and the reason is stored with it.
    pub fn place(&mut self, path: &Path) {
        self.reserve_for_pinned([path]);
        let placed = match self.cluster.process(path) {
            Some(_) => self.place_process(path),
            None => self.place_group(path),
        };
        let Err(reason) = placed else { return };
        self.agenda.add_each(FollowUp::Gather, stays_with(&self.cluster, path));
        self.note_reason(path, reason);
    }

    fn place_process(&mut self, path: &Path) -> Result<(), String> {
        let is_reserved = self
            .cluster
            .process(path)
            .is_some_and(|process| process.reservation.is_some());
        let has_reservation = is_reserved && has_reservation(self.view(), path);
        let has_drained_reservation = is_reserved && has_drained_reservation(&self.cluster, path);
        let can_use_drained_reservation = has_drained_reservation && can_use_drained_reservation(self.view(), path);
        let is_limited = is_limited_by_receiver(&self.cluster, path);
        let kept = if is_reserved { self.take_reservation(path) } else { None };
        let (node, session) = match kept {
            Some(kept) if has_reservation => kept,
            kept => match (self.choose_node_once(path), kept) {
                (Err(reason), Some((node, session))) if has_drained_reservation && !can_use_drained_reservation => {
                    // No node fits the child. It had a reservation on a drained node, but cannot use it while its
                    // colocated siblings are on another node. The siblings may still return to the drained node, so
                    // restore that reservation and let the child wait.
                    self.reserve(path, node, session);
                    return Err(reason);
                }
                (chosen, kept) => {
                    // The child's old reservation was removed above, so offer its slots to waiting children. If that
                    // reservation was on a drained node, the child returns there only if no other node fits.
                    if kept.is_some() {
                        self.agenda.add(FollowUp::OfferFreeSlots);
                    }
                    let kept = if can_use_drained_reservation { kept } else { None };
                    let back = || kept.or_else(|| beside_those_that_wait_for_it(self.view(), path));
                    chosen.or_else(|reason| back().ok_or(reason))?
                }
            },
        };
        // The child is placed on a drained node, so it must move again. Check now whether another node has free slots.
        if is_drained(&self.cluster, &node) {
            self.agenda.add(FollowUp::OfferFreeSlots);
        } else if is_limited && !self.admit_start(path, &node, session)? {
            return Ok(());
        }
        let cut_off = self
            .cluster
            .pending_at(path)
            .and_then(|pending| pending.cut_off.clone());
        self.stop_waiting(path);
        self.assign(path, node, session, None, Duration::ZERO);
        if let Some(copy) = cut_off
            && let Some(outage) = self.outage(path)
        {
            outage.replaces = Some(*copy);
        }
        if !self.failed_requests.is_empty()
            && let Some(by) = colocated_by(&self.cluster, path)
        {
            // The colocated siblings can now join this child, so their cached placement failures are outdated.
            self.failed_requests.forget_colocated(&by);
        }
        Ok(())
    }

    /// Reserves slots for all members of a group that should start, and lets the group start them in order. The error
    /// explains why the group must keep waiting.
    pub fn place_group(&mut self, path: &Path) -> Result<(), String> {
        if let Some(first) = first_to_ask(&self.cluster, path) {
            self.choose_node_once(&first)
                .map_err(|reason| no_place(&first, &reason))?;
        }
        self.reserve_for_group(path)?;
        // Members of this group may now have reservations on a drained node. A child that must start before those
        // members is then allowed on the drained node too, so that it does not hold them up. Such a child may be
        // waiting for a node, so try to place the waiting children again.
        self.agenda.add(FollowUp::OfferFreeSlots);
        self.stop_waiting(path);
        self.set_group(path, Group::Starting);
        Ok(())
    }

    /// Chooses a node for a child, or returns why none fits. A failure is cached for the current round of placement, so
    /// further children with the same requirements fail without another search.
    pub fn choose_node_once(&mut self, path: &Path) -> Result<(NodeName, SessionId), String> {
        let kind = LazyCell::new(|| Requirements::of(&self.cluster, path));
        if !self.failed_requests.is_empty()
            && let Some(reason) = kind.as_ref().and_then(|kind| self.failed_requests.reason(kind))
        {
            return Err(reason.clone());
        }
        let chosen = choose(self.view(), path);
        if let Err(reason) = &chosen
            && let Some(kind) = kind.clone()
        {
            self.failed_requests.insert(kind, reason.clone());
        }
        chosen
    }

    /// Assigns a new incarnation of a child to a node. The runner starts it after the delay `wait`, which counts from
    /// the exit of the run `after` if there is one.
    pub fn assign(
        &mut self,
        path: &Path,
        node: NodeName,
        session: SessionId,
        after: Option<Incarnation>,
        wait: Duration,
    ) {
        let incarnation = Incarnation(self.cluster.head.next_incarnation);
        self.cluster.records().head.next_incarnation += 1;
        self.count_work(CHILD);
        self.agenda.child_assigned(path);
        let dependency_stage = if self.cluster.dependencies(path).is_empty() {
            DependencyStage::NoDependencies
        } else {
            DependencyStage::Waiting
        };
        if dependency_stage == DependencyStage::Waiting {
            self.agenda.add(FollowUp::AdvanceWaits(path.clone()));
        }
        let since = self.now();
        self.take_reservation(path);
        self.home_assigned(path, &node, session);
        let process = self.process(path);
        let slots = process.spec.slots;
        let survives_disconnect = process.spec.on_disconnect.outlives_lease();
        let run = Run {
            incarnation,
            node: node.clone(),
            session,
            after,
            delay: wait,
            slots,
            since,
            stage: Stage::Assigned,
            failing: None,
            unready: None,
            stopping: None,
            survives_disconnect,
            dependency_stage,
            stop: None,
            outage: RunOutage::of(&process.spec),
            plan: None,
            finishing: None,
        };
        process.phase = ProcessPhase::Assigned(run);
        self.cluster.update_spread(path);
        if let Some(session) = self.session(&node, session) {
            session.add_run(path, slots);
        }
        if self.member(path).was_woken() {
            return;
        }
        let when = if wait.is_zero() {
            String::new()
        } else {
            format!(", starts after {}", human(wait))
        };
        let text = format!("{path} → {node} as incarnation {incarnation}{when}");
        self.event(EventKind::ChildAssigned, Some(path), Some(&node), text);
    }
}

/// The first process of a group below a colocated supervisor, for a quick check before the whole group is placed. If no
/// node fits this one process, the group cannot start either. That saves trying the whole group, which would visit
/// every member below the supervisor. It is `None` if the check does not apply.
pub(crate) fn first_to_ask(cluster: &Cluster, group: &Path) -> Option<Path> {
    colocated_by(cluster, group)?;
    if !cluster.follows(INDEXED_PLACEMENT) || drained_reservations(cluster).next().is_some() {
        return None;
    }
    let starting = processes_to_start(cluster, group);
    let has_reservation = |path: &Path| {
        cluster
            .process(path)
            .is_some_and(|process| process.reservation.is_some())
    };
    if starting.iter().any(has_reservation) {
        return None;
    }
    starting.first().cloned()
}
