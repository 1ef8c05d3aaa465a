//! The brake: after a node loss, many children do not all start at once on the remaining nodes.

use std::time::Duration;

use pando_protocol::ids::Path;

use crate::state::cluster::Head;
use crate::state::intensity::dice;

/// Starts of one loss that are not delayed.
const FREE_STARTS: usize = 50;
/// The pause between two further starts in the whole cluster: 50 a second.
const BRAKE_STEP: Duration = Duration::from_millis(20);
/// The largest random delay before the first of those.
const BRAKE_JITTER_MS: u64 = 1_000;

/// The delays of `count` starts after a loss.
pub(crate) fn brakes(head: &mut Head, count: usize) -> Vec<Duration> {
    let mut brakes = vec![Duration::ZERO; count.min(FREE_STARTS)];
    if count > FREE_STARTS {
        let seed: Path = "/brake".parse().unwrap_or_else(|_| unreachable!("a legal path"));
        let jitter = Duration::from_millis(dice(&seed, head.next_incarnation) % BRAKE_JITTER_MS);
        head.brake = head.brake.max(head.now.saturating_add(jitter));
        brakes.extend(further_brakes(head, count - FREE_STARTS));
    }
    brakes
}

/// The delays of `count` starts after a loss that has had its free starts.
pub(crate) fn further_brakes(head: &mut Head, count: usize) -> Vec<Duration> {
    let next = |_| {
        head.brake = head.brake.max(head.now).saturating_add(BRAKE_STEP);
        head.brake.saturating_sub(head.now)
    };
    (0..count).map(next).collect()
}

/// The delays of the children of a supervisor that starts. A restart of the supervisor must not get around the brake.
pub(crate) fn brakes_of_a_start(head: &mut Head, count: usize) -> Vec<Duration> {
    if head.brake > head.now { brakes(head, count) } else { vec![Duration::ZERO; count] }
}
