//! Checks whether a restart budget can be exhausted at all, given the delays of the backoff.
//!
//! Exhausting a budget takes `max_restarts + 1` crashes, of which the first and the last are less than `within` apart.
//! At least one backoff delay lies between two crashes of the same child, but different children can crash at the same
//! time. So each child can contribute one crash, and one more for each delay that fits into the window.

use std::time::Duration;

use super::{Backoff, ChildSpec, ExitAction, Intensity, MAX_MAX_RESTARTS, Restart, Work};

/// Detects a supervisor's restart budget that can never be exhausted, because the backoff delays let too few crashes
/// fit into its window. In that case, it returns the most crashes that `children` can have in one window. It returns
/// `None` if the budget can be exhausted, or if the backoff is not the obstacle.
///
/// The count may be too high, so that no usable budget is refused. For example, it assumes that a nested supervisor can
/// fail after every delay, although that supervisor may need several crashes to fail once.
pub(super) fn most_crashes(max_restarts: u32, within: Duration, children: &[ChildSpec]) -> Option<u32> {
    if is_refused_already(max_restarts, within) {
        return None;
    }
    let mut most = 0u32;
    let mut delayed = false;
    for child in children.iter().filter(|child| charges_its_supervisor(child)) {
        let restarts = if is_restarted(child) {
            restarts_within(max_restarts, within, &child.backoff)
        } else {
            0
        };
        delayed |= is_restarted(child);
        most = most.saturating_add(restarts).saturating_add(1);
        if most > max_restarts {
            return None;
        }
    }
    delayed.then_some(most)
}

/// Detects a child's own restart budget that can never be exhausted, because its backoff lets too few crashes fit into
/// the window. Returns the most crashes that fit in that case, and `None` otherwise.
pub(super) fn most_crashes_alone(max_restarts: u32, within: Duration, child: &ChildSpec) -> Option<u32> {
    if is_refused_already(max_restarts, within) || !is_restarted(child) {
        return None;
    }
    let most = restarts_within(max_restarts, within, &child.backoff).saturating_add(1);
    (most <= max_restarts).then_some(most)
}

/// Whether the restart budget's values are out of range. Another check reports that more precisely, so such a budget is
/// not also reported as impossible to exhaust.
fn is_refused_already(max_restarts: u32, within: Duration) -> bool {
    max_restarts > MAX_MAX_RESTARTS || within.is_zero()
}

fn charges_its_supervisor(child: &ChildSpec) -> bool {
    match &child.work {
        Work::Process(spec) => spec.intensity != Some(Intensity::Unlimited),
        Work::Supervisor(_) | Work::Pool(_) => true,
    }
}

/// Whether the child can crash again after a backoff delay. A temporary child crashes only once, unless an exit rule
/// restarts it.
fn is_restarted(child: &ChildSpec) -> bool {
    let by_rule = match &child.work {
        Work::Process(spec) => spec.on_exit.iter().any(|rule| rule.action == ExitAction::Restart),
        Work::Supervisor(_) | Work::Pool(_) => false,
    };
    child.restart != Restart::Temporary || by_rule
}

/// The most consecutive restarts whose backoff delays add up to less than `within`. The result is at most `enough`.
fn restarts_within(enough: u32, within: Duration, backoff: &Backoff) -> u32 {
    let sums = Sums::of(backoff, enough);
    let mut fits = 0;
    let mut too_many = enough + 1;
    while fits + 1 < too_many {
        let middle = fits.midpoint(too_many);
        if sums.least(middle) < within {
            fits = middle;
        } else {
            too_many = middle;
        }
    }
    fits
}

/// The prefix sums of a backoff's shortest delays.
struct Sums {
    of_first: Vec<Duration>,
    reset_after: Duration,
}

impl Sums {
    fn of(backoff: &Backoff, most: u32) -> Self {
        let mut of_first = vec![Duration::ZERO];
        let mut sum = Duration::ZERO;
        for n in 0..most {
            sum = sum.saturating_add(backoff.shortest(n));
            of_first.push(sum);
        }
        Self {
            of_first,
            reset_after: backoff.reset_after,
        }
    }

    /// The least time that this many consecutive restarts of one child can take.
    ///
    /// Backoff delays grow with each restart, but a run that stays healthy for `reset_after` sets them back to the
    /// shortest. Such a run can take less time than the long delays that it avoids. So this tries each number of
    /// resets, spaced evenly among the restarts, and returns the smallest total.
    fn least(&self, restarts: u32) -> Duration {
        let mut least = self.first(restarts);
        for rows in 2..=restarts {
            let resets = self.reset_after.saturating_mul(rows - 1);
            if resets >= least {
                break;
            }
            let length = restarts / rows;
            let longer = restarts % rows;
            let short = self.first(length).saturating_mul(rows - longer);
            let long = self.first(length + 1).saturating_mul(longer);
            least = least.min(resets.saturating_add(short).saturating_add(long));
        }
        least
    }

    fn first(&self, delays: u32) -> Duration {
        self.of_first
            .get(delays as usize)
            .or(self.of_first.last())
            .copied()
            .unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::{AutoShutdown, Command, ExitMatch, ExitRule, ProcessSpec, Strategy, SupervisorSpec};
    use super::*;

    fn millis(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    /// A backoff from 100 ms up to 1 s with a jitter of 50%. Its shortest delays are 50, 100, 200 ms and so on.
    fn slow() -> Backoff {
        Backoff {
            base: millis(100),
            ..Backoff::default()
        }
    }

    fn process(backoff: Backoff) -> ChildSpec {
        let command = Command {
            program: "x".into(),
            args: vec![],
        };
        let work = Work::Process(Arc::new(ProcessSpec::new(command)));
        ChildSpec {
            id: "x".parse().unwrap(),
            restart: Restart::Permanent,
            backoff,
            significant: false,
            work,
        }
    }

    fn changed(mut child: ChildSpec, change: impl FnOnce(&mut ProcessSpec)) -> ChildSpec {
        if let Work::Process(spec) = &mut child.work {
            change(Arc::make_mut(spec));
        }
        child
    }

    fn supervisor(backoff: Backoff) -> ChildSpec {
        let strategy = Strategy::OneForOne;
        let intensity = Intensity::default();
        let children = vec![process(Backoff::default())];
        let spec = SupervisorSpec {
            strategy,
            intensity,
            auto_shutdown: AutoShutdown::Never,
            colocate: false,
            children,
        };
        ChildSpec {
            work: Work::Supervisor(spec),
            ..process(backoff)
        }
    }

    #[test]
    fn the_usual_budgets_can_be_spent_by_one_child() {
        let child = process(Backoff::default());
        for (max_restarts, seconds) in [(0, 1), (5, 10), (2, 30), (3, 30), (20, 10), (1_000, 3_600)] {
            let within = Duration::from_secs(seconds);
            assert_eq!(
                most_crashes(max_restarts, within, std::slice::from_ref(&child)),
                None,
                "{max_restarts}"
            );
            assert_eq!(most_crashes_alone(max_restarts, within, &child), None, "{max_restarts}");
        }
    }

    #[test]
    fn a_budget_cannot_be_spent_if_its_shortest_delays_fill_the_window() {
        // Three restarts wait at least 50 + 100 + 200 = 350 ms. So four crashes fit only into a window that is longer
        // than 350 ms.
        let children = [process(slow())];
        assert_eq!(most_crashes(3, millis(351), &children), None);
        assert_eq!(most_crashes(3, millis(350), &children), Some(3));
        assert_eq!(most_crashes(2, millis(150), &children), Some(2));
        assert_eq!(most_crashes_alone(3, millis(350), &children[0]), Some(3));
    }

    #[test]
    fn the_delays_of_siblings_overlap_so_they_spend_a_budget_faster() {
        // A budget of 3 restarts is exhausted by four crashes. Two children need only one delay of 50 ms for that,
        // because each crashes twice and their delays overlap.
        let children = [process(slow()), process(slow())];
        assert_eq!(most_crashes(3, millis(51), &children), None);
        assert_eq!(most_crashes(3, millis(50), &children), Some(2));
        // Two children can crash at the same time, without any delay.
        assert_eq!(most_crashes(1, millis(1), &children), None);
    }

    #[test]
    fn a_sibling_with_a_short_backoff_can_spend_a_budget_that_a_slow_one_cannot() {
        let glacial = process(Backoff {
            base: Duration::from_secs(60),
            cap: Duration::from_secs(60),
            ..slow()
        });
        assert_eq!(
            most_crashes(5, Duration::from_secs(10), std::slice::from_ref(&glacial)),
            Some(1)
        );
        assert_eq!(
            most_crashes(5, Duration::from_secs(10), &[glacial, process(Backoff::default())]),
            None
        );
    }

    #[test]
    fn the_budget_check_takes_into_account_that_a_healthy_run_resets_the_backoff() {
        // Without a reset of the backoff, three restarts take 25 + 250 + 2500 = 2775 ms. If a healthy run of 10 ms
        // resets it each time, they take 25 + (10 + 25) + (10 + 25) = 95 ms.
        let backoff = Backoff {
            base: millis(50),
            cap: millis(5_000),
            factor: 10,
            ..slow()
        };
        let quickly_healthy = Backoff {
            reset_after: millis(10),
            ..backoff
        };
        assert_eq!(most_crashes(3, millis(2_775), &[process(backoff)]), Some(3));
        assert_eq!(most_crashes(3, millis(96), &[process(quickly_healthy)]), None);
        assert_eq!(most_crashes(3, millis(95), &[process(quickly_healthy)]), Some(3));
    }

    #[test]
    fn child_supervisors_and_children_with_their_own_budgets_also_spend_the_budget_of_the_parent() {
        let window = millis(50);
        assert_eq!(most_crashes(1, window, &[supervisor(slow())]), Some(1));
        assert_eq!(most_crashes(1, window, &[supervisor(slow()), process(slow())]), None);
        let own = changed(process(slow()), |spec| spec.intensity = Some(Intensity::default()));
        assert_eq!(most_crashes(1, window, &[own, process(slow())]), None);
    }

    #[test]
    fn a_child_with_an_unlimited_budget_does_not_spend_the_budget_of_its_supervisor() {
        let unlimited = changed(process(slow()), |spec| spec.intensity = Some(Intensity::Unlimited));
        assert_eq!(
            most_crashes(1, millis(50), &[unlimited.clone(), process(slow())]),
            Some(1)
        );
        // The only child has an unlimited budget of its own, so its crashes never count against the supervisor's. The
        // check reports only budgets that the backoff makes impossible to exhaust, so it reports nothing here.
        assert_eq!(most_crashes(1, millis(50), &[unlimited]), None);
    }

    #[test]
    fn the_budget_check_accepts_a_supervisor_whose_children_are_never_restarted() {
        let temporary = ChildSpec {
            restart: Restart::Temporary,
            ..process(slow())
        };
        assert_eq!(
            most_crashes(5, Duration::from_secs(10), std::slice::from_ref(&temporary)),
            None
        );
        let restarted = changed(temporary, |spec| {
            spec.on_exit = vec![ExitRule {
                when: ExitMatch::Code(1),
                action: ExitAction::Restart,
            }];
        });
        assert_eq!(most_crashes(3, millis(350), &[restarted]), Some(3));
    }

    #[test]
    fn the_budget_check_does_not_overflow_on_extreme_values() {
        let backoff = Backoff {
            base: Duration::MAX,
            cap: Duration::MAX,
            factor: u32::MAX,
            jitter: 255,
            reset_after: Duration::MAX,
        };
        assert_eq!(
            most_crashes(1_000, Duration::MAX, &[process(Backoff { jitter: 0, ..backoff })]),
            Some(1)
        );
        assert!(most_crashes(1_000, Duration::MAX, &[process(backoff)]).is_none());
        assert_eq!(Backoff { jitter: 0, ..backoff }.shortest(7), Duration::MAX);
    }
}
