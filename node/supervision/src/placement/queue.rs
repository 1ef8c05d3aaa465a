//! Adds children and groups to the placement queue, and removes them.

use std::collections::BTreeMap;
use std::time::Duration;

use pando_protocol::ids::{Path, TreeName};

use crate::command::EventKind;
use crate::state::agenda::FollowUp;
use crate::state::cluster::{Body, Group, Pending, Process, ProcessPhase, Supervisor, SupervisorPhase};
use crate::state::transition::Transition;
use crate::versions::PAUSE_LONG_QUEUES;

/// Placement is delayed briefly when nodes return after an outage. If at most this many children and groups wait for a
/// node, each gets its own timer for that delay. If more wait, the whole placement queue is paused instead.
const HELD_BACK_ONE_BY_ONE: usize = 1_000;

/// If more than this many children of one tree begin to wait for a node at once, they share one event instead of
/// getting one each.
const ANNOUNCED_ONE_BY_ONE: usize = 8;

impl Transition<'_> {
    /// Puts a child into the placement queue. It is not placed until the delay `after` has passed.
    pub fn wait_for_node(&mut self, path: &Path, after: Duration) {
        let not_before = self.now().saturating_add(after);
        let pending = self.enqueue(path, not_before);
        self.process(path).phase = ProcessPhase::Pending(pending);
    }

    /// Appends a child or a restarting group to the placement queue. The returned `Pending` must be stored in the phase
    /// of that child or group.
    pub fn enqueue(&mut self, path: &Path, not_before: Duration) -> Pending {
        let order = self.cluster.head.next_order;
        self.cluster.records().head.next_order += 1;
        self.cluster.records().placement.insert(order, path.clone());
        if not_before <= self.now() {
            self.agenda.add(FollowUp::Place(order, path.clone()));
        } else {
            self.cluster.records().timers.insert((not_before, path.clone()));
        }
        Pending {
            order,
            not_before,
            waits_for: None,
            cut_off: None,
        }
    }

    /// Takes a child or a restarting group out of the placement queue.
    pub fn stop_waiting(&mut self, path: &Path) {
        let Some(pending) = self.cluster.pending_at(path).cloned() else {
            return;
        };
        self.cluster.records().placement.remove(pending.order, path);
        self.agenda.cancel_placement(pending.order, path);
        self.cluster
            .records()
            .timers
            .remove(&(pending.not_before, path.clone()));
    }

    /// Lets a waiting child wait at least until the time `until`. It keeps its position in the queue.
    pub fn postpone(&mut self, path: &Path, until: Duration) {
        let Some(&Pending { order, not_before, .. }) = self.cluster.pending_at(path) else {
            return;
        };
        if until <= not_before.max(self.now()) {
            return;
        }
        self.agenda.cancel_placement(order, path);
        self.cluster.records().timers.remove(&(not_before, path.clone()));
        self.cluster.records().timers.insert((until, path.clone()));
        self.change_pending(path, |pending| (pending.not_before, pending.waits_for) = (until, None));
    }

    /// Pauses the placement queue for `time`. Free slots are not offered to waiting children meanwhile.
    pub fn pause_queue(&mut self, time: Duration) {
        let until = self.now().saturating_add(time);
        self.cluster.records().placement.pause(until);
    }

    /// Stores why a child or group waits.
    pub(super) fn note_reason(&mut self, path: &Path, reason: String) {
        let Some(pending) = self.cluster.pending_at(path) else {
            return;
        };
        if pending.waits_for.as_ref() == Some(&reason) {
            return;
        }
        if pending.waits_for.is_none() {
            self.agenda.add(FollowUp::AnnounceWait(path.clone()));
        }
        self.change_pending(path, |pending| pending.waits_for = Some(reason));
    }

    fn change_pending(&mut self, path: &Path, change: impl FnOnce(&mut Pending)) {
        match &mut self.member(path).body {
            Body::Process(Process {
                phase: ProcessPhase::Pending(pending),
                ..
            })
            | Body::Supervisor(Supervisor {
                phase:
                    SupervisorPhase::Up {
                        group: Group::Pending { pending, .. },
                        ..
                    },
                ..
            }) => change(pending),
            Body::Process(_) | Body::Supervisor(_) => {}
        }
    }

    /// Delays by `time` the placement of all queued children and groups that could be placed now.
    pub fn hold_back_what_waits(&mut self, time: Duration) {
        let now = self.now();
        let until = self.now().saturating_add(time);
        let mut held = self.cluster.placement.waiting().clone();
        if held.len() > HELD_BACK_ONE_BY_ONE && self.cluster.follows(PAUSE_LONG_QUEUES) {
            self.pause_queue(time);
            held = self.agenda.placements().cloned().collect();
        }
        for (order, path) in held {
            if self
                .cluster
                .pending_at(&path)
                .is_none_or(|pending| pending.not_before > now)
            {
                continue;
            }
            self.agenda.cancel_placement(order, &path);
            self.cluster.records().timers.insert((until, path.clone()));
            if self
                .cluster
                .pending_at(&path)
                .is_some_and(|pending| pending.waits_for.is_none())
            {
                self.agenda.add(FollowUp::AnnounceWait(path.clone()));
            }
            self.change_pending(&path, |pending| {
                pending.not_before = until;
                pending.waits_for = Some("other nodes, which may come back now".into());
            });
        }
    }

    /// Adds events for the children and groups that began to wait for a node during this command. There is no event if
    /// only the reason for a wait has changed. Otherwise each change of a node would add an event for every waiting
    /// child, and push all other events out of the event log.
    pub fn announce_waiting(&mut self) {
        let Some(waiting) = self.agenda.take_announcements() else {
            return;
        };
        let mut of_trees: BTreeMap<TreeName, Vec<(Path, String)>> = BTreeMap::new();
        for path in waiting {
            let reason = self
                .cluster
                .pending_at(&path)
                .and_then(|pending| pending.waits_for.clone());
            if let Some(reason) = reason {
                of_trees.entry(path.tree()).or_default().push((path, reason));
            }
        }
        for (tree, waiting) in of_trees {
            if let [(first, reason), ..] = waiting.as_slice()
                && waiting.len() > ANNOUNCED_ONE_BY_ONE
            {
                let text = format!("{} children of tree {tree} wait; {first}: {reason}", waiting.len());
                self.event(EventKind::ChildWaiting, Some(&Path::root(&tree)), None, text);
                continue;
            }
            for (path, reason) in waiting {
                self.event(
                    EventKind::ChildWaiting,
                    Some(&path),
                    None,
                    format!("{path} waits: {reason}"),
                );
            }
        }
    }
}
