//! Decides how long a client waits for one answer.
//! The client keeps waiting past its usual time limit while the node shows signs of life.

use std::time::Duration;

use quinn::Connection;
use tokio::time::{Instant, timeout_at};

use super::frames::{self, Traffic};
use pando_protocol::message::{Answer, Call, Channel, Freshness, Query};

/// While a request is overdue, the client checks at this interval whether the node is still alive. It is also the
/// timeout of each such check.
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
    /// Runs `exchange`, which sends `call` over `connection` and reads the answer. Returns `None` if `until` has passed
    /// and the node shows no signs of life, or if `latest` has passed.
    pub(super) async fn wait<T>(
        self,
        connection: &Connection,
        call: &Call,
        exchange: impl Future<Output = T>,
    ) -> Option<T> {
        let mut traffic = Traffic::of(connection);
        let watching = async {
            tokio::time::sleep_until(self.until).await;
            // Keep waiting while data moves. Unless the call is a read, also keep waiting while the node answers a
            // small query, because slow disks or links can delay a change. If the Raft log stalls, the node itself ends
            // the request.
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

/// Checks that the node is alive by sending it a cheap query. Any answer counts, even a refusal.
async fn answers(connection: &Connection) -> bool {
    let question = Call::Read {
        query: Query::Cluster,
        freshness: Freshness::Stale,
    };
    frames::call::<Answer>(connection, Channel::Client, &question, POLL_INTERVAL)
        .await
        .is_ok()
}
