//! Handles the guard's messages. If the guard hangs, the node must exit, because nothing would kill its children when
//! the lease runs out.

use std::time::Duration;

use pando_node_guard::FENCE_MARGIN;
use pando_node_guard::messages::FromGuard;
use pando_protocol::session::Observation;
use tokio::sync::mpsc;

use super::{Runner, RunnerInput, SessionState};
use crate::error::{RunnerError, Silence};
use crate::messages::{ChildEvent, ChildOrder, Processes};

/// After the node has killed a hung guard, it waits this long for the children to be gone before it exits.
const CLEAN_UP_LIMIT: Duration = Duration::from_secs(10);

impl<P: Processes> Runner<P> {
    /// Handles the guard's messages about itself and about whole sessions.
    pub(super) fn handle_guard_event(&mut self, event: &ChildEvent) {
        match event {
            ChildEvent::Observed(Observation::Started { .. }) => self.guard.started(self.processes.now()),
            ChildEvent::Guard(FromGuard::Here { number }) => self.guard.answered(*number),
            ChildEvent::Guard(FromGuard::Renewed { session, kill_at }) if self.holds(*session) => {
                debug_assert!(
                    self.lease_end().is_some_and(|end| *kill_at <= end.minus(FENCE_MARGIN)),
                    "the guard's kill time for {session} must lie before the end of the lease by the fence margin"
                );
                self.guard.settled_kill_time();
            }
            ChildEvent::Guard(FromGuard::Fenced { session }) if self.holds(*session) => {
                tracing::warn!(%session, "no beat was answered in time: the guard has killed what ran under this session");
                self.session_over();
            }
            ChildEvent::Guard(FromGuard::Fenced { session }) => self.guard.fenced(*session),
            ChildEvent::Guard(FromGuard::Gone { session }) => {
                self.guard.fenced(*session);
                if self.holds(*session) {
                    self.session_over();
                }
                self.lingering.remove(session);
                self.report_adoption();
                tracing::info!(%session, "nothing that ran under this session is left");
            }
            _ => {}
        }
    }

    /// Returns a failure if the guard is overdue with an answer, or with its report that it killed the children of an
    /// expired lease. `input` is the event that has just woken the main loop.
    pub(super) fn silence(&mut self, input: &RunnerInput) -> Option<Silence> {
        let now = self.processes.now();
        // Do not declare the guard hung while events from it or the children are still arriving. After a pause it sends
        // several messages, and the overdue answer may be the last of them.
        if self.guard.is_silent(now) && !matches!(input, RunnerInput::Child(_)) {
            return Some(Silence::Unanswered(self.guard.timeout()));
        }
        // Check for the guard's missing report that it killed the children only if the timer woke the main loop. The
        // timer has the lowest priority, so the report cannot be waiting unread in that case.
        if matches!(input, RunnerInput::Time) && self.guard.fence_is_overdue(now) {
            return Some(Silence::Unfenced);
        }
        let SessionState::Held(session) = &mut self.state else { return None };
        session.lease.fence_is_missing(now).then_some(Silence::Unfenced)
    }

    /// Kills a hung guard, which makes the reapers kill all children, and waits until they are gone. The lease is not
    /// renewed meanwhile. Returns the error with which the node exits.
    pub(super) async fn without_guard(
        &mut self,
        silence: Silence,
        children: &mut mpsc::Receiver<ChildEvent>,
    ) -> RunnerError {
        tracing::error!(%silence, "the guard is killed with everything that runs here");
        self.processes.order(ChildOrder::KillGuard);
        let lost = tokio::time::timeout(CLEAN_UP_LIMIT, async {
            loop {
                match children.recv().await {
                    Some(ChildEvent::GuardLost { nothing_left }) => return nothing_left,
                    Some(_) => {}
                    None => return false,
                }
            }
        });
        if !lost.await.unwrap_or(false) {
            return RunnerError::NotCleanedUp(silence);
        }
        RunnerError::GuardSilent { silence, over: self.own_sessions() }
    }
}
