//! The brake: after a node loss, many children do not all start at once on the remaining nodes.

use std::time::Duration;

use pando_protocol::ids::Path;

use crate::state::cluster::Head;
use crate::state::intensity::pseudo_random;

/// Starts of one loss that are not delayed.
const FREE_STARTS: usize = 50;
/// The pause between two further starts in the whole cluster: 50 a second.
const START_INTERVAL: Duration = Duration::from_millis(20);
/// The largest random delay before the first of those.
const START_JITTER_MS: u64 = 1_000;

/// The delays of `count` starts after a loss.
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

/// The delays of `count` starts after a loss that has had its free starts.
pub(crate) fn further_start_delays(head: &mut Head, count: usize) -> Vec<Duration> {
    let next = |_| {
        head.rate_limited_until = head.rate_limited_until.max(head.now).saturating_add(START_INTERVAL);
        head.rate_limited_until.saturating_sub(head.now)
    };
    (0..count).map(next).collect()
}

/// The delays of the children of a supervisor that starts. A restart of the supervisor must not get around the brake.
pub(crate) fn start_delays_below_supervisor(head: &mut Head, count: usize) -> Vec<Duration> {
    if head.rate_limited_until > head.now { start_delays(head, count) } else { vec![Duration::ZERO; count] }
}
