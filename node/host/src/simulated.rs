//! Provides the hooks through which the simulator replaces the threads and the sockets of nodes.
//!
//! A shipped node never calls [`install`]. The simulator runs many nodes on one thread, and knows which of them is
//! asking.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use futures_util::future::BoxFuture;
use quinn::AsyncUdpSocket;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc::UnboundedReceiver;

use crate::disk::DiskSpace;

/// Simulated threads and a simulated network.
pub trait Simulator: Sync {
    /// Waits for as long as another thread would need for a step. The caller then does the step itself.
    fn wait(&self, work: Work) -> BoxFuture<'static, ()>;

    /// The space on the node's disk.
    fn disk_space(&self) -> DiskSpace;
    /// Opens the node's UDP socket.
    fn udp_socket(&self) -> Arc<dyn AsyncUdpSocket>;

    /// Opens the node's TCP port.
    fn listen(&self) -> Connections;

    /// Makes a TCP connection to another node.
    fn connect(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn SimulatedStream>>>;
}

/// What a step on another thread does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Work {
    /// It computes or reads.
    Read,
    /// It writes to the disk and syncs it.
    Write,
}

/// A simulated TCP connection.
pub trait SimulatedStream: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> SimulatedStream for T {}

/// The connections that arrive at a simulated port, each with the address of its peer.
pub type Connections = UnboundedReceiver<(Box<dyn SimulatedStream>, SocketAddr)>;

static SIMULATOR: OnceLock<&'static dyn Simulator> = OnceLock::new();

/// Makes all nodes of this process use this simulator. Only the first call counts.
pub fn install(simulator: &'static dyn Simulator) {
    _ = SIMULATOR.set(simulator);
}

/// The installed simulator, or `None` in a real node.
pub fn simulator() -> Option<&'static dyn Simulator> {
    SIMULATOR.get().copied()
}
