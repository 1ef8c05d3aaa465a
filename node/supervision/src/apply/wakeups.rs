//! Every reason for which the rules wake up by themselves. `timers.rs` runs what is due.
//!
//! Two things need no entry here. Cron times and scheduled messages follow the wall clock, so the leader sends
//! [`Command::SendDue`] for them. Silent clients and abandoned restores are forgotten whenever another command comes.
//!
//! [`Command::SendDue`]: crate::Command::SendDue

use std::time::Duration;

use imbl::OrdSet;
use pando_protocol::ids::Path;

use crate::state::cluster::Cluster;
use crate::state::deferred::SessionTeardown;

/// A reason to wake up.
pub(super) enum Wakeup {
    /// The placement queue ends its pause, or large groups may try again.
    Placement,
    /// The delay of a member is over, a job times out, or an unreachable run counts as ended.
    Member(Path),
    /// A session that ends or shuts down takes its next step.
    SessionTeardown(SessionTeardown),
    /// The client of this task has not renewed it in time.
    Task(Path),
    /// This pool has been healthy for long enough to take its next turn.
    Turn(Path),
    /// The rolling update of this member has a deadline, or polls.
    Update(Path),
    /// The next child that waits for this dependency may start.
    Dependency(Path),
    /// This mailbox has a retry, an expiry or unfinished work.
    Mailbox(Path),
}

/// The first wakeup of one kind, with its cluster time.
type NextWakeup = fn(&Cluster) -> Option<(Duration, Wakeup)>;

/// One row for each kind. If several kinds are due, the earlier row runs first, and released logs depend on that order.
const WAKEUPS: [NextWakeup; 8] = [
    |cluster| Some((cluster.placement.next_offer()?, Wakeup::Placement)),
    |cluster| first(&cluster.timers, Wakeup::Member),
    |cluster| Some((cluster.head.now, Wakeup::SessionTeardown(cluster.teardowns.first()?.clone()))),
    |cluster| first(cluster.tasks.timers(), Wakeup::Task),
    |cluster| first(cluster.index.turns.timers(), Wakeup::Turn),
    |cluster| first(cluster.rollouts.timers(), Wakeup::Update),
    |cluster| first(cluster.dependency_waits.timers(), Wakeup::Dependency),
    |cluster| first(&cluster.mail_timers, Wakeup::Mailbox),
];

/// The cluster time at which the rules next need a tick, if any.
pub fn next_deadline(cluster: &Cluster) -> Option<Duration> {
    WAKEUPS.iter().filter_map(|next| next(cluster)).map(|(at, _)| at).min()
}

/// The wakeups that are due, at most one of each kind, in the order in which they run.
pub(super) fn due(cluster: &Cluster) -> impl Iterator<Item = (Duration, Wakeup)> {
    WAKEUPS.iter().filter_map(|next| next(cluster)).filter(|(at, _)| *at <= cluster.head.now)
}

fn first(timers: &OrdSet<(Duration, Path)>, kind: fn(Path) -> Wakeup) -> Option<(Duration, Wakeup)> {
    timers.get_min().map(|(at, path)| (*at, kind(path.clone())))
}
