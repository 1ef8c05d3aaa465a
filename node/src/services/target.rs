//! Connects the tunnels of other nodes to the children of this node.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::entry::WARN_EVERY;
use super::tunnel::{self, SPARE_FOR};
use super::{Forwarder, pump};
use crate::threads::forwarding;

/// The time for a handshake, and for a child to accept a connection.
const SETUP_LIMIT: Duration = Duration::from_secs(5);

/// Serves each tunnel in a task of its own. Beyond the limit a tunnel is closed, and its node tries another worker.
pub async fn serve(forwarder: &Arc<Forwarder>, mut tunnels: mpsc::Receiver<std::net::TcpStream>) {
    let (mut tasks, mut next_warning) = (JoinSet::new(), Instant::now());
    loop {
        tokio::select! {
            biased;
            Some(ended) = tasks.join_next() => tracing::debug!(?ended, "a tunnel ended"),
            Some(socket) = tunnels.recv() => {
                if tasks.len() < forwarder.limit && !forwarder.routes.borrow().services.is_empty() {
                    tasks.spawn_on(carry(forwarder.clone(), socket), &forwarding());
                } else if tasks.len() >= forwarder.limit && Instant::now() >= next_warning {
                    next_warning = Instant::now() + WARN_EVERY;
                    tracing::warn!(
                        limit = forwarder.limit,
                        "too many connections from other nodes: give this node more memory or more open files"
                    );
                }
            }
            else => return,
        }
    }
}

async fn carry(forwarder: Arc<Forwarder>, socket: std::net::TcpStream) -> io::Result<()> {
    let identity = forwarder.credentials.now();
    let handshake = Box::pin(tunnel::accept(TcpStream::from_std(socket)?, &identity));
    let (mut tunnel, peer) = timeout(SETUP_LIMIT, handshake).await??;
    loop {
        let (run, port) = timeout(SPARE_FOR * 3, tunnel::next_request(&mut tunnel)).await??;
        // A node that was removed still has a valid certificate.
        if forwarder.routes.borrow().node(&peer).is_none() {
            return Err(io::Error::other(format!("{peer} is not a node of the cluster")));
        }
        let child = timeout(SETUP_LIMIT, forwarder.children.connect(run, &port)).await?;
        tunnel::answer(&mut tunnel, child.is_some()).await?;
        if let Some(mut child) = child
            && !pump::through(&mut tunnel, &mut child.socket).await
        {
            return Ok(());
        }
    }
}
