//! Lets a transfer of leadership pause new log entries, so that the successor can catch up.

use tokio::sync::watch;

/// The proposer passes this gate before each entry. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct WriteGate(watch::Sender<()>);

/// Keeps a [`WriteGate`] closed until it is dropped.
#[derive(Debug)]
pub(crate) struct WritePause {
    _receiver: watch::Receiver<()>,
}

impl WriteGate {
    pub(crate) fn pause(&self) -> WritePause {
        WritePause {
            _receiver: self.0.subscribe(),
        }
    }

    /// Waits until no pause is left.
    pub(crate) async fn pass(&self) {
        self.0.closed().await;
    }
}
