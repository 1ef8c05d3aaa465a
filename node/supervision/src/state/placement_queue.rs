//! Defines the state of placement: what waits for a node, and when it may try again. `placement` has the rules.

use std::collections::BTreeMap;
use std::time::Duration;

use imbl::OrdSet;
use pando_protocol::ids::Path;
use serde::{Deserialize, Serialize};

use crate::state::deferred::PlacementRetry;
use crate::state::groups::Requirements;

/// If a large group finds no free slots, it waits at most this long before placement tries it again.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The children and groups that wait for a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacementQueue {
    waiting: OrdSet<(u64, Path)>,
    apart: OrdSet<Path>,
    paused_until: Option<Duration>,
    retry: Option<PlacementRetry>,
}

impl PlacementQueue {
    /// The waiting children and groups, in the order in which they began to wait.
    pub fn waiting(&self) -> &OrdSet<(u64, Path)> {
        &self.waiting
    }

    /// Adds a child or group at this position.
    pub fn insert(&mut self, order: u64, path: Path) {
        self.waiting.insert((order, path));
    }

    /// Removes a child or group from the queue.
    pub fn remove(&mut self, order: u64, path: &Path) {
        self.waiting.remove(&(order, path.clone()));
    }

    /// The supervisors to which a new spec has added `colocate`, but whose children still run on different nodes. They
    /// wait for one node that can take all those children.
    pub fn apart(&self) -> &OrdSet<Path> {
        &self.apart
    }

    pub(crate) fn note_apart(&mut self, supervisor: Path) {
        self.apart.insert(supervisor);
    }

    pub(crate) fn note_together(&mut self, supervisor: &Path) {
        self.apart.remove(supervisor);
    }

    /// The time until which placement is paused, so that the waiting children get no slots even if some are free.
    pub fn paused_until(&self) -> Option<Duration> {
        self.paused_until
    }

    /// Pauses the queue, unless it is paused for longer already.
    pub(crate) fn pause(&mut self, until: Duration) {
        self.paused_until = self.paused_until.max(Some(until));
    }

    /// The current retry delay, with the large groups that have just found no free slots. Placement skips those groups
    /// until the delay ends, because each attempt to place a large group is slow.
    pub fn retry(&self) -> Option<&PlacementRetry> {
        self.retry.as_ref()
    }

    /// Restores [`Self::retry`] from a snapshot.
    pub(crate) fn load_retry(&mut self, retry: PlacementRetry) {
        self.retry = Some(retry);
    }

    /// Records that a large group has found no free slots, so that placement skips it until the retry delay ends.
    pub(crate) fn delay_start(&mut self, group: Path, now: Duration) {
        self.retry_from(now).waiting.insert(group);
    }

    /// Records that a large group cannot leave its drained node, because the other nodes lack free slots. Placement
    /// then postpones moves off drained nodes for up to [`RETRY_DELAY`], so that it does not repeat the search at once.
    pub(crate) fn delay_moves(&mut self, now: Duration) {
        self.retry_from(now).drains = true;
    }

    /// Records that placement has skipped a large group because its retry delay is still running. Placement will then
    /// run again when that delay ends.
    pub(crate) fn skip_try(&mut self, now: Duration) {
        self.retry_from(now).skipped = true;
    }

    fn retry_from(&mut self, now: Duration) -> &mut PlacementRetry {
        self.retry.get_or_insert_with(|| PlacementRetry {
            until: now.saturating_add(RETRY_DELAY),
            ..PlacementRetry::default()
        })
    }

    /// The time at which placement must run again even if nothing else changes, because a pause or a retry delay ends.
    pub(crate) fn next_offer(&self) -> Option<Duration> {
        let retry = self
            .retry
            .as_ref()
            .filter(|retry| retry.skipped)
            .map(|retry| retry.until);
        self.paused_until.into_iter().chain(retry).min()
    }

    /// Clears the queue's pause and the retry delay of large groups if they have expired. Returns whether placement
    /// must now try the waiting children again.
    pub(crate) fn wake(&mut self, now: Duration) -> bool {
        let needs_offer = self.next_offer().is_some_and(|at| at <= now);
        self.paused_until.take_if(|until| *until <= now);
        self.retry.take_if(|retry| retry.until <= now);
        needs_offer
    }
}

/// A cache of the placement requirements, such as slots and labels, that no node could meet, each with the reason. It
/// saves a search for other children with the same requirements. It lasts for one command, or until slots are freed.
#[derive(Default)]
pub(crate) struct FailedRequests(BTreeMap<Requirements, String>);

impl FailedRequests {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn reason(&self, requirements: &Requirements) -> Option<&String> {
        self.0.get(requirements)
    }

    pub fn insert(&mut self, requirements: Requirements, reason: String) {
        self.0.insert(requirements, reason);
    }

    /// Forgets the cached placement failures of the children below this colocated supervisor.
    pub fn forget_colocated(&mut self, supervisor: &Path) {
        self.0
            .retain(|requirements, _| requirements.together.as_ref() != Some(supervisor));
    }

    pub fn clear(&mut self) {
        self.0.clear();
    }
}
