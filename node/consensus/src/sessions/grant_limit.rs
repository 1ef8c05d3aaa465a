//! Limits how fast the leader grants sessions, so that the nodes that return after an outage cannot overload it.
//!
//! A grant needs a permit, and keeps it until it is applied and [`SHORTEST_HOLD`] has passed. That allows 200 grants per
//! second, and fewer if the rules lag.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A cluster of up to this many nodes never waits.
const PERMITS: usize = 100;
const SHORTEST_HOLD: Duration = Duration::from_millis(500);

/// The permits of one voter. Clones share them.
#[derive(Debug, Clone)]
pub struct GrantLimit(Arc<Semaphore>);

/// The permit for one grant.
pub struct GrantPermit(Arc<OwnedSemaphorePermit>);

impl GrantLimit {
    pub fn new() -> Self {
        Self(Arc::new(Semaphore::new(PERMITS)))
    }

    /// Waits for a permit, behind all earlier callers.
    pub async fn permit(&self) -> Option<GrantPermit> {
        Some(GrantPermit(Arc::new(self.0.clone().acquire_owned().await.ok()?)))
    }
}

impl GrantPermit {
    /// Notes that the grant is proposed. A permit that is dropped without this call is free again at once.
    pub fn spend(&self) {
        let held = self.0.clone();
        drop(tokio::spawn(async move {
            tokio::time::sleep(SHORTEST_HOLD).await;
            drop(held);
        }));
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, timeout};

    use super::super::fixture::simulated;
    use super::*;

    #[test]
    fn session_grants_are_rate_limited_and_the_number_of_unapplied_grants_is_bounded() {
        simulated(async {
            let limit = GrantLimit::new();
            let began = Instant::now();
            for _ in 0..1_000 {
                limit.permit().await.unwrap().spend();
            }
            assert_eq!(began.elapsed().as_secs(), 4);
            let mut unapplied = Vec::new();
            while let Ok(permit) = timeout(Duration::from_secs(60), limit.permit()).await {
                unapplied.push(permit);
            }
            assert_eq!(unapplied.len(), PERMITS);
        });
    }
}
