//! Snapshots over the network: what the storage keeps, as the pieces that the network sends and takes.

use std::io;

use bytes::Bytes;

use super::network::SnapshotSource;
use super::service::{SnapshotInbox, SnapshotSink};
use super::wire::SnapshotMeta;
use crate::storage::snapshot::{Snapshot, SnapshotReceiver, SnapshotStore};
use crate::threads::DiskThreads;

impl SnapshotSource for Snapshot {
    #[expect(clippy::disallowed_methods, reason = "on the disk threads")]
    fn pieces(&self) -> Box<dyn Iterator<Item = io::Result<Bytes>> + Send> {
        Box::new(self.chunks().map(|piece| piece.map(Bytes::from)))
    }
}

/// A snapshot that is being received. The disk threads have its receiver while they write a piece.
#[derive(Debug)]
pub struct IncomingSnapshot(Option<SnapshotReceiver>);

impl SnapshotInbox for SnapshotStore {
    type Snapshot = Snapshot;
    type Sink = IncomingSnapshot;

    #[expect(clippy::disallowed_methods, reason = "on the disk threads")]
    async fn begin(&self, _: &SnapshotMeta) -> io::Result<IncomingSnapshot> {
        let store = self.clone();
        let receiver = DiskThreads::Bulk.run(move || store.receive()).await.map_err(io::Error::other)?;
        Ok(IncomingSnapshot(Some(receiver)))
    }
}

impl SnapshotSink for IncomingSnapshot {
    type Snapshot = Snapshot;

    #[expect(clippy::disallowed_methods, reason = "on the disk threads")]
    async fn push(&mut self, piece: Bytes) -> io::Result<()> {
        let mut receiver = self.0.take().ok_or(io::ErrorKind::BrokenPipe)?;
        let pushed = DiskThreads::Bulk.run(move || receiver.push(&piece).map(|()| receiver)).await;
        self.0 = Some(pushed.map_err(io::Error::other)?);
        Ok(())
    }

    #[expect(clippy::disallowed_methods, reason = "on the disk threads")]
    async fn finish(self) -> io::Result<Snapshot> {
        let receiver = self.0.ok_or(io::ErrorKind::BrokenPipe)?;
        DiskThreads::Bulk.run(|| receiver.finish()).await.map_err(io::Error::other)
    }
}
