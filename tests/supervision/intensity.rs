//! Tests restart windows, backoff and rates.

use std::sync::Arc;
use std::time::Duration;

use pando_protocol::cause::{Cause, CauseChain, CauseClass};
use pando_protocol::ids::Path;
use pando_protocol::spec::{Backoff, Intensity};
use pando_supervision::state::intensity::{Budget, Crash, Rate, Window, delay};

fn crash(at: u64) -> Crash {
    let path: Path = "/t/a".parse().unwrap();
    let cause = Cause {
        path: path.clone(),
        class: CauseClass::Crash,
        message: String::new(),
        code: Some(1),
        signal: None,
        incarnation: None,
        node: None,
        stderr: String::new(),
    };
    Crash {
        at: Duration::from_millis(at),
        child: path,
        cause: Arc::new(CauseChain::of(cause)),
    }
}

#[test]
fn the_sixth_crash_spends_a_budget_of_five() {
    let mut window = Window::default();
    for n in 1..=5 {
        assert_eq!(
            window.charge(Intensity::default(), crash(n)),
            Budget::Pays {
                spent: u32::try_from(n).unwrap()
            }
        );
    }
    let spent = Budget::Spent {
        crashes: 6,
        within: Duration::from_secs(10),
    };
    assert_eq!(window.charge(Intensity::default(), crash(6)), spent);
}

#[test]
fn a_crash_is_forgotten_exactly_when_the_window_has_passed() {
    let intensity = Intensity::Limited {
        max_restarts: 1,
        within: Duration::from_secs(10),
    };
    let mut window = Window::default();
    window.charge(intensity, crash(0));
    assert!(matches!(
        window.clone().charge(intensity, crash(9_999)),
        Budget::Spent { .. }
    ));
    assert_eq!(window.charge(intensity, crash(10_000)), Budget::Pays { spent: 1 });
}

#[test]
fn delays_double_to_the_cap_and_jitter_takes_at_most_half() {
    let backoff = Backoff::default();
    for (n, longest) in [50, 100, 200, 400, 800, 1000, 1000].into_iter().enumerate() {
        let longest = Duration::from_millis(longest);
        for die in 0..2000 {
            let delay = delay(&backoff, u32::try_from(n).unwrap(), die);
            assert!(delay <= longest && delay >= longest / 2, "{n} {die} {delay:?}");
        }
    }
}

#[test]
fn the_rate_per_minute_counts_only_the_last_minute() {
    let mut rate = Rate::default();
    for second in 0..100 {
        rate.count(Duration::from_secs(second));
    }
    assert_eq!(rate.per_minute(Duration::from_secs(99)), 60);
    assert_eq!(rate.per_minute(Duration::from_secs(400)), 0);
}
