//! Checks a tree whose child crashes during an outage: its backoff, its budgets, who fails, and the recovery.
//!
//! A *round* lasts until the child's budget is spent. Any crash may have been charged. A crash must have been charged
//! if its session is still [stable](crate::charges) at the next start.

use pando_protocol::cause::CauseClass;
use pando_protocol::ids::SessionId;
use pando_supervision::Cluster;
use pando_supervision::cluster::Member;

use super::policies::BudgetPolicy;
use super::{ProgramEvent, Report};
use crate::chances;
use crate::parts::FRAGILE;
use crate::surroundings::{now, trace, violate};

const EXACT: &str = "budgets are exact";
/// The default backoff, shortened by the most jitter and by 2 ms for the rounding of clocks.
const FIRST_DELAY_MS: u64 = 23;
const LONGEST_DELAY_MS: u64 = 498;
/// The backoff begins again after a run of this length.
const RESET_AFTER_MS: u64 = 5_000;
/// Jitter shortens the pause of a failed member to 80 %. The rest is for the drift of clocks.
const SHORTEST_PAUSE_PERCENT: u64 = 79;
/// A crash that is this close to the end of the budget's window may have left it, because clocks drift.
const WINDOW_MARGIN_MS: u64 = 100;

pub struct FailingTree {
    policy: BudgetPolicy,
    /// The number of all crashes of this round.
    crashes: usize,
    /// The times of those that must have been charged.
    charged: Vec<u64>,
    crashed_at: u64,
    /// The session of the last crash, until the next start or the end of the round.
    crashed_in: Option<SessionId>,
    /// How often the child's supervisor had escalated in the last state.
    escalations: u64,
    /// The rounds that have ended since the last failure.
    rounds: usize,
    failures: u32,
    is_failed: bool,
    /// The child must not start before this time.
    paused_until: u64,
}

impl FailingTree {
    pub fn new(policy: BudgetPolicy) -> Self {
        Self {
            policy,
            crashes: 0,
            charged: Vec::new(),
            crashed_at: 0,
            crashed_in: None,
            escalations: 0,
            rounds: 0,
            failures: 0,
            is_failed: false,
            paused_until: 0,
        }
    }

    pub fn check_report(&mut self, report: &Report, is_stable: &dyn Fn(SessionId) -> bool) {
        match report.event {
            ProgramEvent::Crashed => {
                self.crashes += 1;
                self.crashed_at = now();
                self.crashed_in = (!report.is_ending).then_some(report.session);
            }
            ProgramEvent::Started(at) if is_stable(report.session) => {
                if self.crashed_in.take().is_some_and(is_stable) {
                    self.charged.push(self.crashed_at);
                    self.check_restart(at);
                }
                if at < self.paused_until {
                    violate(
                        "a failed member pauses",
                        format!("{} starts again too early", self.policy.child()),
                    );
                }
            }
            ProgramEvent::Started(_)
            | ProgramEvent::Task(..)
            | ProgramEvent::BeganEdit(_)
            | ProgramEvent::LeftMessage
            | ProgramEvent::Stage(_) => {}
        }
    }

    /// How many restarts this round allows.
    fn allowed_restarts(&self) -> usize {
        if self.policy.has_one_start() && self.failures > 0 {
            0
        } else {
            self.policy.restarts()
        }
    }

    fn check_restart(&self, started_at: u64) {
        let child = self.policy.child();
        let within = |window: u64| {
            self.charged
                .iter()
                .filter(|at| now() + WINDOW_MARGIN_MS < **at + window)
                .count()
        };
        chances::note(EXACT);
        chances::note("restarts back off");
        let restarts = within(self.policy.within_ms());
        if restarts > self.allowed_restarts() {
            violate(
                EXACT,
                format!(
                    "a budget of {} allowed {restarts} restarts of {child}",
                    self.allowed_restarts()
                ),
            );
        }
        let delay = LONGEST_DELAY_MS.min(FIRST_DELAY_MS << within(RESET_AFTER_MS).saturating_sub(1));
        let waited = started_at - self.crashed_at;
        if waited < delay {
            violate(
                "restarts back off",
                format!("{child} has waited {waited} ms instead of at least {delay} ms"),
            );
        }
    }

    pub fn check_state(&mut self, cluster: &Cluster) {
        let member = |path: &str| cluster.member(&path.parse().expect("a path"));
        let has_failed = |path: &str| member(path).and_then(Member::failure).is_some();
        let victim = self.policy.victim();
        for path in [BudgetPolicy::ROOT, self.policy.parent(), self.policy.child()] {
            if path != victim && has_failed(path) {
                violate(
                    "a failure stays in its place",
                    format!("{path} has failed instead of {victim}"),
                );
            }
        }
        let escalations = member(self.policy.parent())
            .and_then(|parent| parent.endings.get(&CauseClass::Escalated).copied())
            .unwrap_or(0);
        let has_escalated = std::mem::replace(&mut self.escalations, escalations) < escalations;
        let was_failed = std::mem::replace(&mut self.is_failed, has_failed(victim));
        let is_new_failure = self.is_failed && !was_failed;
        if has_escalated || (is_new_failure && victim == self.policy.child()) {
            self.end_round();
        }
        if is_new_failure {
            self.note_failure();
        }
    }

    fn end_round(&mut self) {
        if self.crashes <= self.allowed_restarts() {
            violate(
                EXACT,
                format!(
                    "{} crashes have spent a budget of {}",
                    self.crashes,
                    self.allowed_restarts()
                ),
            );
        }
        self.crashes = 0;
        self.charged.clear();
        self.crashed_in = None;
        self.rounds += 1;
    }

    fn note_failure(&mut self) {
        let victim = self.policy.victim();
        trace(format!("{victim} has failed"));
        let has_two_budgets = self.policy.is_nested && victim == BudgetPolicy::ROOT;
        let needed = if has_two_budgets { self.policy.restarts() + 1 } else { 1 };
        let may_have_forgotten = has_two_budgets && now() > self.policy.within_ms();
        let rounds = std::mem::take(&mut self.rounds);
        if rounds < needed || (rounds > needed && !may_have_forgotten) {
            violate(
                EXACT,
                format!("{victim} has failed after {rounds} spent budgets instead of {needed}"),
            );
        }
        chances::note("a failure stays in its place");
        chances::note("a failed member pauses");
        self.failures += 1;
        self.paused_until = match self.policy.first_pause_ms() {
            Some(pause) => self.crashed_at + pause * SHORTEST_PAUSE_PERCENT / 100,
            None => u64::MAX,
        };
    }

    /// What is missing after the outage, and until when it may pause. `serving` counts the processes of a program.
    pub fn unfinished(&self, serving: &dyn Fn(&str) -> usize) -> Option<(String, u64)> {
        let stays_down = self.is_failed && self.policy.first_pause_ms().is_none();
        let is_all_down = stays_down && self.policy.victim() == BudgetPolicy::ROOT;
        let wanted = [usize::from(!stays_down), usize::from(!is_all_down)];
        let running = [FRAGILE, self.policy.other_program()].map(serving);
        if running == wanted {
            return None;
        }
        let pause = self.policy.first_pause_ms().unwrap_or(0) << self.failures.saturating_sub(1);
        let details = format!("{} runs {running:?} of {wanted:?} children", BudgetPolicy::ROOT);
        Some((details, self.crashed_at + pause.min(self.policy.longest_pause_ms())))
    }
}
