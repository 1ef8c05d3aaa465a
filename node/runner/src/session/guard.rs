//! Handles the guard's messages.
//! If the guard is late, the node kills the children that need fencing in its place. If the guard hangs for good, the
//! node exits.

use std::time::Duration;

use pando_node_guard::FENCE_MARGIN;
use pando_node_guard::messages::FromGuard;
use pando_protocol::ids::SessionId;
use tokio::sync::mpsc;

use super::{Runner, RunnerInput, SessionState};
use crate::error::{RunnerError, Silence};
use crate::messages::{ChildEvent, ChildOrder, FenceScope, Processes};

/// After the node has killed a hung guard, it waits this long for the children to be gone before it exits.
const CLEAN_UP_LIMIT: Duration = Duration::from_secs(10);

impl<P: Processes> Runner<P> {
    /// Handles the guard's messages about itself and about whole sessions.
    pub(super) fn handle_guard_event(&mut self, event: &ChildEvent) {
        match event {
            ChildEvent::Guard(FromGuard::Here { number }) => self.guard.answered(*number),
            ChildEvent::Guard(FromGuard::Renewed { session, kill_at }) if self.holds(*session) => {
                debug_assert!(
                    self.lease_end().is_some_and(|end| *kill_at <= end.minus(FENCE_MARGIN)),
                    "the guard's kill time for {session} must lie before the end of the lease by the fence margin"
                );
                self.guard.confirmed(*session, *kill_at);
            }
            ChildEvent::Guard(FromGuard::Fenced { session }) if self.holds(*session) => {
                tracing::warn!(%session, "no beat was answered in time: the guard has killed what ran under this session");
                self.guard.fenced(*session);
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

    /// Kills the children that the guard should have killed by now. Returns a failure if the guard hangs for good.
    /// `input` is the event that has just woken the main loop.
    pub(super) fn watch_guard(&mut self, input: &RunnerInput) -> Option<Silence> {
        let now = self.processes.now();
        self.guard.note_time(now);
        // After a pause the guard sends several messages, and the overdue one may be the last. They come before all
        // other inputs, so any other input shows that none waits.
        if matches!(input, RunnerInput::Child(_)) {
            return None;
        }
        if let Some(session) = self.guard.missed_fence(now) {
            self.fence_for_guard(session);
        }
        let due = now.minus(self.guard.kill_report_timeout(now));
        let overdue = self.runs().take_overdue(due);
        if !overdue.is_empty() {
            let children = overdue.len();
            tracing::error!(
                children,
                "the guard is late: the node kills each child whose stop_after has passed"
            );
            self.processes.order(ChildOrder::Fence(FenceScope::Runs(overdue)));
        }
        self.guard.hangs(now).map(Silence::Unanswered)
    }

    fn fence_for_guard(&mut self, session: SessionId) {
        tracing::error!(%session, "the guard is late: the node kills the children that must not outlive the lease");
        self.processes.order(ChildOrder::Fence(FenceScope::Session));
        let SessionState::Held(held) = &self.state else { return };
        // The guard may have taken later renewals than it has confirmed, and may then still start a run. So the node
        // fences again at the last kill time that it has sent.
        if self.processes.now() < held.lease.kill_at() {
            self.guard.expect_fence(session, held.lease.kill_at());
        }
        self.session_over();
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
        RunnerError::GuardSilent {
            silence,
            over: self.own_sessions(),
        }
    }
}
