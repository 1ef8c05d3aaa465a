//! What the task of a worker needs from its connection. A node uses Unix sockets, and a simulator can bring its own.

use std::io;

use tokio::io::Interest;
use tokio::net::UnixStream;

/// Waits for the connection of one worker.
pub trait WorkerListener: Send + Sync + 'static {
    /// The connection.
    type Stream: WorkerStream;

    /// The first connection. This is cancel-safe.
    fn accept(&self) -> impl Future<Output = io::Result<Self::Stream>> + Send;
}

/// A connection that never blocks: a read or write fails with [`io::ErrorKind::WouldBlock`] instead.
pub trait WorkerStream: Send + Sync + 'static {
    /// Reads what has arrived. It returns 0 once the worker has closed the connection.
    fn try_read(&self, bytes: &mut [u8]) -> io::Result<usize>;

    /// Writes as much as fits.
    fn try_write(&self, bytes: &[u8]) -> io::Result<usize>;

    /// Returns when a read or a write may succeed, or when it would fail. This is cancel-safe.
    fn ready(&self, interest: Interest) -> impl Future<Output = ()> + Send;
}

impl WorkerStream for UnixStream {
    fn try_read(&self, bytes: &mut [u8]) -> io::Result<usize> {
        Self::try_read(self, bytes)
    }

    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        Self::try_write(self, bytes)
    }

    async fn ready(&self, interest: Interest) {
        _ = Self::ready(self, interest).await;
    }
}
