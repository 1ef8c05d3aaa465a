//! Enforces restart budgets.
//! A supervisor charges each crash to its budget. If the budget is spent, the supervisor escalates: it stops its
//! children and fails, and its parent decides what follows.

use std::sync::Arc;
use std::time::Duration;

use pando_protocol::cause::{CauseChain, CauseClass};
use pando_protocol::ids::Path;
use pando_protocol::spec::{AutoShutdown, Restart};

use crate::command::EventKind;
use crate::state::cluster::{DownReason, HistoryEntry, Member, SupervisorPhase, Then};
use crate::state::groups::is_group;
use crate::state::history::{chain, escalated, history_entry};
use crate::state::index::Sought;
use crate::state::intensity::{Budget, Crash, delay, pseudo_random};
use crate::state::queries::is_finished;
use crate::state::text::{budget, crashes_in, human, listed};
use crate::state::transition::Transition;
use crate::tree::isolation::hold_down;
use crate::tree::strategies::{group_decision, is_paid_for};

/// When a supervisor escalates, its history entry lists at most this many of the crashes before the last one, and
/// prefers the newest. Without this limit, each of a hundred history entries could hold a thousand crashes.
pub const EARLIER_KEPT: usize = 20;

/// Why a supervisor fails.
pub(crate) struct Escalation {
    /// A summary such as `6 crashes in 10 s`.
    pub message: String,
    /// The crash that exceeded the budget.
    pub cause: Arc<CauseChain>,
    /// The earlier crashes in the budget's window.
    pub earlier: Vec<Arc<CauseChain>>,
}

impl Transition<'_> {
    /// Charges a crash of `child` to the budget of `supervisor`. Returns a text for the history that names the budget,
    /// or the reason to escalate if the budget is spent.
    pub fn charge(&mut self, supervisor: &Path, child: &Path, cause: Arc<CauseChain>) -> Result<String, Escalation> {
        let at = self.now();
        let owner = self.supervisor(supervisor);
        let intensity = owner.intensity;
        let crash = Crash {
            at,
            child: child.clone(),
            cause: cause.clone(),
        };
        match owner.window.charge(intensity, crash) {
            Budget::Pays { spent } => Ok(format!(
                "budget of {supervisor}: {spent} of {} spent",
                budget(intensity)
            )),
            Budget::Unlimited => Ok(format!("budget of {supervisor}: unlimited")),
            Budget::Spent { crashes, within } => {
                let mut earlier: Vec<_> = owner.window.crashes.iter().map(|crash| crash.cause.clone()).collect();
                earlier.pop(); // The last crash is `cause` itself.
                Err(Escalation {
                    message: crashes_in(&self.cluster, crashes, within),
                    cause,
                    earlier,
                })
            }
        }
    }

    /// Returns the delay before the next restart of a member, and advances its backoff. It also adds the restart to the
    /// member's statistics, by the kind of `cause`, such as a crash or a failed health check.
    pub fn next_delay(&mut self, path: &Path, cause: &CauseChain) -> Duration {
        let now = self.now();
        let salt = self.cluster.head.next_incarnation;
        let member = self.member(path);
        let wait = delay(&member.backoff, member.delays, pseudo_random(path, salt));
        member.at_cap = if member.backoff.is_at_cap(member.delays) {
            member.at_cap + 1
        } else {
            0
        };
        member.delays = member.delays.saturating_add(1);
        member.unpaid = 0;
        // Count the restart in the member's statistics, under the original cause of its end. The chain of causes may
        // name the member twice: for its crash, and for the restart budget that this crash has exhausted. The last of
        // these entries is the crash.
        if let Some(own) = cause.levels.iter().rfind(|level| level.path == *path) {
            *member.restarts.entry(own.class).or_default() += 1;
        }
        member.rate.count(now);
        wait
    }

    /// Makes a supervisor stop its children and then fail, because its budget is spent or a rule demands it.
    pub fn escalate(&mut self, path: &Path, escalation: Escalation) {
        let Escalation {
            message,
            cause,
            mut earlier,
        } = escalation;
        self.note_spent_budget(path);
        earlier.drain(..earlier.len().saturating_sub(EARLIER_KEPT));
        let outer = Arc::new(cause.as_ref().clone().below(escalated(path, message.clone())));
        let decision = match path.parent() {
            Some(parent) => format!("stops its children and fails; {parent} decides"),
            None if self.cluster.recovery_of(path).is_some() => {
                "stops its children and fails; is tried again after a pause".to_owned()
            }
            None => "stops its children and fails; waits for an operator".to_owned(),
        };
        let text = format!("{path} escalates: {outer}");
        self.event(EventKind::Escalated, Some(path), None, text);
        // The escalation is counted here and not at the restart, because a root or a temporary supervisor is never
        // restarted.
        *self.member(path).endings.entry(CauseClass::Escalated).or_default() += 1;
        let payer = "its own budget is spent".to_owned();
        self.record(
            path,
            HistoryEntry {
                earlier,
                ..history_entry(&outer, false, payer, decision, self.wall())
            },
        );
        self.stop_supervisor(path, Then::Fail(outer));
    }

    /// Handles a supervisor that has failed and whose children are all down. Its parent restarts it or leaves it down.
    /// A failed root waits for its recovery or for an operator.
    pub fn failed(&mut self, path: &Path, cause: Arc<CauseChain>, was_up: Duration) {
        let Some(parent) = path.parent() else {
            self.release_reservations_below(path);
            self.supervisor(path).phase = SupervisorPhase::Failed(cause.clone());
            if self.plan_recovery(path) {
                return;
            }
            let text = format!("tree {} has failed and waits for an operator: {cause}", path.tree());
            return self.event(EventKind::TreeFailed, Some(path), None, text);
        };
        if self.member(path).restart == Restart::Temporary {
            let payer = "nobody: a temporary child is never restarted".to_owned();
            self.conclude(path, &cause, false, payer, "not restarted".into());
            self.set_down(path, DownReason::Finished);
            return self.significant_ended(path);
        }
        if self.cluster.is_isolated(path) {
            return hold_down(self, path, &cause);
        }
        self.restart_supervisor(path, &parent, cause, was_up);
    }

    /// Handles a child that has ended by itself and will not restart. If the child's spec sets `significant`, its
    /// supervisor may shut down too. The supervisor's `auto_shutdown` says whether one such child must end for that, or
    /// all of them.
    pub fn significant_ended(&mut self, child: &Path) {
        let Some(path) = child.parent() else { return };
        if !self.member(child).significant || !self.supervisor(&path).is_up() {
            return;
        }
        let supervisor = self.supervisor(&path);
        let auto = supervisor.auto_shutdown;
        let children = supervisor.children.clone();
        // A child that a new spec has removed no longer counts, even if its process is still stopping.
        let counts = |member: &Member| member.significant && !member.removed;

        let is_over = match auto {
            AutoShutdown::Never => false,
            AutoShutdown::AnySignificant => true,
            AutoShutdown::AllSignificant => self.find_child(&path, Sought::Unfinished).is_none(),
        };
        if is_over {
            let has_ended = |child: &Path| {
                self.cluster
                    .member(child)
                    .is_some_and(|member| counts(member) && is_finished(member))
            };
            let names = listed(
                &self.cluster,
                children.iter().map(|id| path.child(id)).filter(has_ended),
            );
            let mut cause = escalated(&path, format!("significant children ended: {names}"));
            cause.class = CauseClass::AutoShutdown;
            self.stop_supervisor(&path, Then::End(chain(cause)));
        }
    }

    /// Handles a supervisor that has ended through `auto_shutdown`. It is treated like a process that exited normally.
    pub fn ended(&mut self, path: &Path, cause: Arc<CauseChain>, was_up: Duration) {
        self.event(
            EventKind::SupervisorEnded,
            Some(path),
            None,
            format!("{path} ended: {cause}"),
        );
        match (path.parent(), self.member(path).restart) {
            (Some(parent), Restart::Permanent) => self.restart_supervisor(path, &parent, cause, was_up),
            (_, _) => {
                let payer = "nobody: it ended by itself and is not restarted".to_owned();
                self.conclude(path, &cause, false, payer, "not restarted".into());
                self.set_down(path, DownReason::Finished);
                self.significant_ended(path);
            }
        }
    }

    fn restart_supervisor(&mut self, path: &Path, parent: &Path, cause: Arc<CauseChain>, was_up: Duration) {
        let member = self.member(path);
        if was_up >= member.backoff.reset_after {
            member.delays = 0;
            member.at_cap = 0;
        }
        if is_paid_for(&self.cluster, parent) {
            let payer = "nobody: its group restarts already, and that is paid for".to_owned();
            let wait = self.unpaid_delay(path);
            self.conclude(path, &cause, false, payer, group_decision(path, wait));
            return self.restart_group(parent, path, wait, true);
        }
        match self.charge(parent, path, cause.clone()) {
            Ok(payer) if is_group(&self.cluster, parent) => {
                let wait = self.next_delay(path, &cause);
                self.conclude(path, &cause, true, payer, group_decision(path, wait));
                self.restart_group(parent, path, wait, true);
            }
            Ok(payer) => {
                let wait = self.next_delay(path, &cause);
                self.conclude(path, &cause, true, payer, format!("starts again after {}", human(wait)));
                let until = self.now().saturating_add(wait);
                self.supervisor(path).phase = SupervisorPhase::Delayed { until };
                self.cluster.records().timers.insert((until, path.clone()));
            }
            Err(_) if self.cluster.is_isolated(path) => {
                self.supervisor(parent).window.forgive(path);
                hold_down(self, path, &cause);
            }
            Err(escalation) => {
                let payer = format!("budget of {parent}, which is spent");
                self.conclude(path, &cause, true, payer, format!("escalated to {parent}"));
                self.escalate(parent, escalation);
            }
        }
    }
}
