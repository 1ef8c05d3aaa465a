//! The start rate limit, which keeps the children of a lost node from all starting at once on the remaining nodes.

use std::time::Duration;

use pando_protocol::ids::Path;

use crate::state::cluster::Head;
use crate::state::intensity::pseudo_random;

/// The number of children that start without a delay after one node loss.
const FREE_STARTS: usize = 50;
/// The interval between rate-limited starts after a node loss. It allows 50 a second in the whole cluster.
const START_INTERVAL: Duration = Duration::from_millis(20);
/// The largest random delay, in milliseconds, before the first rate-limited start after a node loss.
const START_JITTER_MS: u64 = 1_000;

/// The delays for the first `count` starts after a node loss.
pub(crate) fn start_delays(head: &mut Head, count: usize) -> Vec<Duration> {
    let mut start_delays = vec![Duration::ZERO; count.min(FREE_STARTS)];
    if count > FREE_STARTS {
        let seed: Path = "/brake".parse().unwrap_or_else(|_| unreachable!("a legal path"));
        let jitter = Duration::from_millis(pseudo_random(&seed, head.next_incarnation) % START_JITTER_MS);
        head.rate_limited_until = head.rate_limited_until.max(head.now.saturating_add(jitter));
        start_delays.extend(further_start_delays(head, count - FREE_STARTS));
    }
    start_delays
}

/// The delays for `count` more starts after a node loss, once the first `FREE_STARTS` have gone without a delay. Each
/// start comes `START_INTERVAL` after the previous one.
pub(crate) fn further_start_delays(head: &mut Head, count: usize) -> Vec<Duration> {
    let next = |_| {
        head.rate_limited_until = head.rate_limited_until.max(head.now).saturating_add(START_INTERVAL);
        head.rate_limited_until.saturating_sub(head.now)
    };
    (0..count).map(next).collect()
}

/// The start delays for the children of a starting supervisor. They are zero unless starts are still rate-limited after
/// a node loss, because restarting a supervisor must not bypass that limit.
pub(crate) fn start_delays_below_supervisor(head: &mut Head, count: usize) -> Vec<Duration> {
    if head.rate_limited_until > head.now { start_delays(head, count) } else { vec![Duration::ZERO; count] }
}
