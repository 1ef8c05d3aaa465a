//! Finds out whether a node answers now.
//! An open connection does not show that, because it outlives a broken link for seconds.

use std::time::Duration;

use pando_protocol::ids::NodeName;
use tokio::time::timeout;

use super::{Lane, Peers};

impl Peers {
    /// Whether the node answers within `limit`. Nodes of every version close a stream that ends without a request.
    pub async fn round_trip(&self, lane: Lane, name: &NodeName, address: &str, limit: Duration) -> bool {
        let asking = async {
            let connection = self.connection(lane, name, address, limit).await.ok()?;
            let (mut send, mut receive) = connection.open_bi().await.ok()?;
            send.finish().ok()?;
            receive.read_to_end(0).await.ok()
        };
        timeout(limit, asking).await.is_ok_and(|answer| answer.is_some())
    }
}
