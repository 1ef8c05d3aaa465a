//! The start rate limit, which keeps the children of a lost node from all starting at once on the remaining nodes.

use std::time::Duration;

use pando_protocol::ids::{NodeName, Path};

use crate::state::cluster::{Cluster, Head};
use crate::state::intensity::pseudo_random;

/// The largest random delay, in milliseconds, before the first rate-limited start after a node loss.
const START_JITTER_MS: u64 = 1_000;
/// Each repeated loss of a node halves the pace of its children's starts, at most this many times. At the slowest pace,
/// a thousand children still start within three minutes.
const MOST_HALVINGS: u32 = 3;

/// How quickly the children of a lost node start.
#[derive(Clone, Copy)]
pub(crate) struct StartPace {
    /// The number of children that start without a delay.
    at_once: usize,
    /// The time between two further starts in the whole cluster.
    interval: Duration,
}

impl StartPace {
    pub const USUAL: Self = Self { at_once: 50, interval: Duration::from_millis(20) };

    /// The pace after a loss of this node. If a node is lost again and again, the starts themselves may overload it.
    pub fn after_loss_of(cluster: &Cluster, name: &NodeName) -> Self {
        let penalty = cluster.nodes.get(name).and_then(|node| node.penalty.as_ref());
        let halvings = penalty.map_or(0, |penalty| penalty.losses.saturating_sub(1)).min(MOST_HALVINGS);
        Self { at_once: Self::USUAL.at_once >> halvings, interval: Self::USUAL.interval * (1 << halvings) }
    }
}

/// The delays for the first `count` starts after a node loss.
pub(crate) fn start_delays(head: &mut Head, pace: StartPace, count: usize) -> Vec<Duration> {
    let mut start_delays = vec![Duration::ZERO; count.min(pace.at_once)];
    if count > pace.at_once {
        let seed: Path = "/brake".parse().unwrap_or_else(|_| unreachable!("a legal path"));
        let jitter = Duration::from_millis(pseudo_random(&seed, head.next_incarnation) % START_JITTER_MS);
        head.rate_limited_until = head.rate_limited_until.max(head.now.saturating_add(jitter));
        start_delays.extend(further_start_delays(head, pace, count - pace.at_once));
    }
    start_delays
}

/// The delays for `count` more starts after a node loss, once the first ones have gone without a delay.
pub(crate) fn further_start_delays(head: &mut Head, pace: StartPace, count: usize) -> Vec<Duration> {
    let next = |_| {
        head.rate_limited_until = head.rate_limited_until.max(head.now).saturating_add(pace.interval);
        head.rate_limited_until.saturating_sub(head.now)
    };
    (0..count).map(next).collect()
}

/// The start delays for the children of a starting supervisor. They are zero unless starts are still rate-limited after
/// a node loss, because restarting a supervisor must not bypass that limit.
pub(crate) fn start_delays_below_supervisor(head: &mut Head, count: usize) -> Vec<Duration> {
    let is_limited = head.rate_limited_until > head.now;
    if is_limited { start_delays(head, StartPace::USUAL, count) } else { vec![Duration::ZERO; count] }
}
