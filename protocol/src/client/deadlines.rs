//! Decides how long a client waits for one answer. The client stays with a node that still works on the request.

use std::time::Duration;

use quinn::Connection;
use tokio::time::{Instant, timeout_at};

use super::frames::{self, Traffic};
use crate::types::message::{Answer, Call, Channel, Freshness, Query};

/// The time between two checks of an overdue request. The node also has this long to show that it is alive.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The limits of one attempt.
#[derive(Debug, Clone, Copy)]
pub(super) struct Deadlines {
    /// After this moment, the attempt goes on only while the node shows signs of life.
    pub(super) until: Instant,
    /// The attempt ends at this moment in any case.
    pub(super) latest: Instant,
}

impl Deadlines {
    /// Runs `exchange`, which sends `call` over `connection` and reads the answer. Returns `None` if it is given up.
    pub(super) async fn wait<T>(
        self,
        connection: &Connection,
        call: &Call,
        exchange: impl Future<Output = T>,
    ) -> Option<T> {
        let mut traffic = Traffic::of(connection);
        let watching = async {
            tokio::time::sleep_until(self.until).await;
            // A change may wait for slow disks or for the links between the voters. The node ends that wait if the log stalls.
            while traffic.has_moved() || (!matches!(call, Call::Read { .. }) && answers(connection).await) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            done = exchange => Some(done),
            _ = timeout_at(self.latest, watching) => None,
        }
    }
}

/// Whether the node answers a small question. A refusal counts too.
async fn answers(connection: &Connection) -> bool {
    let question = Call::Read { query: Query::Cluster, freshness: Freshness::Stale };
    frames::call::<Answer>(connection, Channel::Client, &question, POLL_INTERVAL).await.is_ok()
}
