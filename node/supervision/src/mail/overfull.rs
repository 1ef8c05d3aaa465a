//! Backpressure for the effects of results. A `done` is never refused because a *target*, a mailbox that it writes to,
//! is full. Instead, the worker's mailbox pauses while the target exceeds twice one of its limits.

use std::collections::BTreeSet;
use std::time::Duration;

use pando_protocol::ids::Path;
use pando_protocol::mail::MAX_MAIL_BYTES;

use super::context::Mail;
use crate::state::cluster::Cluster;

/// A mailbox that pauses for an overfull target checks it again after this time. The target has a long backlog, so the
/// delay leaves no worker idle there.
pub(super) const CHECK_TARGETS_EVERY: Duration = Duration::from_millis(250);

/// The combined size of a mailbox and one of its targets.
#[derive(Clone, Copy)]
pub(super) struct Size {
    messages: u64,
    bytes: u64,
}

impl Size {
    pub fn of(cluster: &Cluster, at: &Path, target: &Path) -> Self {
        let both = [Some(at), (target != at).then_some(target)];
        let both = both.into_iter().filter_map(|path| cluster.mailbox(path?));
        both.fold(Self { messages: 0, bytes: 0 }, |sum, mailbox| Self {
            messages: sum.messages + mailbox.count(),
            bytes: sum.bytes + mailbox.bytes,
        })
    }

    /// Raises this baseline by bytes that must not count as growth.
    pub fn plus(self, bytes: u64) -> Self {
        Self { bytes: self.bytes + bytes, ..self }
    }
}

/// The limits that a mailbox exceeds by more than a factor of two.
#[derive(Default)]
struct Excess {
    messages: bool,
    bytes: bool,
    cluster_bytes: bool,
}

impl Excess {
    fn of(cluster: &Cluster, at: &Path) -> Self {
        let Some(mailbox) = cluster.mailbox(at).filter(|mailbox| mailbox.closed.is_none()) else {
            return Self::default();
        };
        Self {
            messages: mailbox.count() > 2 * u64::from(mailbox.spec.max_messages),
            bytes: mailbox.bytes > 2 * mailbox.spec.max_bytes,
            cluster_bytes: cluster.head.mail_bytes > 2 * MAX_MAIL_BYTES,
        }
    }

    fn any(&self) -> bool {
        self.messages || self.bytes || self.cluster_bytes
    }
}

impl Mail<'_> {
    /// Pauses the mailbox `at` if a result has left `target` overfull. `before` is the size of both before that result.
    ///
    /// If the target is the mailbox itself, or is paused for it, only an operator could end the pause. In that case the
    /// mailbox pauses only if the result has increased the excess. The same holds for the byte limit of the whole
    /// cluster.
    pub(super) fn pause_if_overfull(&mut self, at: &Path, target: Path, before: Size) {
        let mut excess = Excess::of(self.cluster, &target);
        if !excess.any() {
            return;
        }
        let after = Size::of(self.cluster, at, &target);
        excess.cluster_bytes &= after.bytes > before.bytes;
        if waits_for(self.cluster, &target, at) {
            excess.messages &= after.messages > before.messages;
            excess.bytes &= after.bytes > before.bytes;
        }
        if excess.any() {
            self.mailbox(at).overfull_targets.insert(target);
        }
    }

    /// Forgets the targets that are no longer overfull. Returns whether the mailbox must still pause for any target.
    pub(super) fn waits_for_room(&mut self, at: &Path) -> bool {
        if self.mailbox(at).overfull_targets.is_empty() {
            return false;
        }
        let mut targets = std::mem::take(&mut self.mailbox(at).overfull_targets);
        let is_open = self.mailbox(at).closed.is_none();
        targets.retain(|target| is_open && Excess::of(self.cluster, target).any());
        let mailbox = self.mailbox(at);
        mailbox.overfull_targets = targets;
        !mailbox.overfull_targets.is_empty()
    }
}

/// Whether the mailbox `first` is `last`, or is paused for `last`, directly or through other mailboxes.
fn waits_for(cluster: &Cluster, first: &Path, last: &Path) -> bool {
    let (mut seen, mut open) = (BTreeSet::from([first]), vec![first]);
    while let Some(path) = open.pop() {
        if path == last {
            return true;
        }
        let targets = cluster.mailbox(path).into_iter().flat_map(|mailbox| &mailbox.overfull_targets);
        open.extend(targets.filter(|target| seen.insert(target)));
    }
    false
}
