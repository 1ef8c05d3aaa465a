//! Implements timeouts for transfers that stall. A transfer may take as long as it needs, but data must keep moving.

use std::time::Duration;

use quinn::Connection;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout};

use super::{FrameError, FrameReader, FrameWriter, send_question};
use pando_protocol::message::Channel;

/// A transfer counts as making progress each time this many bytes have moved. Keep-alives and lease renewals are
/// smaller, so they cannot hide a stalled transfer.
pub const PROGRESS_BYTES: usize = 4 << 10;
/// A connection makes progress only if it has moved more than this many QUIC stream frames. Counting bytes is not
/// enough, because QUIC's path MTU discovery sends large packets without any data.
const PROGRESS_FRAMES: u64 = 1;

/// Watches whether a connection moves data.
///
/// A sender cannot tell from its writes whether data reaches the other side, because a write returns as soon as QUIC
/// has buffered the bytes.
#[derive(Debug)]
pub struct Traffic {
    connection: Option<Connection>,
    /// The counts of bytes and of stream frames at the last check.
    seen: (u64, u64),
}

impl Traffic {
    /// Begins to watch a connection.
    pub fn of(connection: &Connection) -> Self {
        Self {
            connection: Some(connection.clone()),
            seen: counts(connection),
        }
    }

    /// Whether the connection has made progress, in either direction, since the last call.
    pub fn has_moved(&mut self) -> bool {
        let Some(now) = self.connection.as_ref().map(counts) else {
            return false;
        };
        let (bytes, frames) = std::mem::replace(&mut self.seen, now);
        now.0 - bytes >= PROGRESS_BYTES as u64 && now.1 - frames > PROGRESS_FRAMES
    }

    /// Runs `work`, and gives it up after a period of `limit` in which the connection has made no progress.
    pub async fn unless_stalled<T>(mut self, limit: Duration, work: impl Future<Output = T>) -> Result<T, FrameError> {
        let mut work = std::pin::pin!(work);
        loop {
            match timeout(limit, &mut work).await {
                Ok(done) => return Ok(done),
                Err(_) if self.has_moved() => {}
                Err(_) => return Err(FrameError::Silent(limit)),
            }
        }
    }
}

fn counts(connection: &Connection) -> (u64, u64) {
    let stats = connection.stats();
    (
        stats.udp_tx.bytes + stats.udp_rx.bytes,
        stats.frame_tx.stream + stats.frame_rx.stream,
    )
}

impl FrameWriter {
    /// Returns a watcher for the traffic on this stream's connection. A writer from [`Self::new`] does not know its
    /// connection, so its watcher never reports progress.
    pub fn traffic(&self) -> Traffic {
        self.connection.as_ref().map_or(
            Traffic {
                connection: None,
                seen: (0, 0),
            },
            Traffic::of,
        )
    }
}

impl FrameReader {
    /// From now on, a read fails with [`FrameError::Silent`] if the stream makes no progress for `limit`. `None` lifts the limit.
    pub fn limit_silence(&mut self, limit: Option<Duration>) {
        self.silence = limit.and_then(Silence::begin);
    }
}

/// A reader's limit on silence.
#[derive(Debug, Clone, Copy)]
pub(super) struct Silence {
    pub(super) limit: Duration,
    pub(super) until: Instant,
    /// The bytes that have arrived since `until` was set.
    arrived: usize,
}

impl Silence {
    /// Returns `None` for a limit that never ends.
    fn begin(limit: Duration) -> Option<Self> {
        Some(Self {
            limit,
            until: Instant::now().checked_add(limit)?,
            arrived: 0,
        })
    }

    pub(super) fn after(self, bytes: usize) -> Option<Self> {
        let arrived = self.arrived + bytes;
        if arrived >= PROGRESS_BYTES {
            Self::begin(self.limit)
        } else {
            Some(Self { arrived, ..self })
        }
    }
}

/// Sends one request and reads its answer. There is no overall time limit, but the call fails if the transfer makes no
/// progress for the time `silence`.
pub async fn call<A: DeserializeOwned>(
    connection: &Connection,
    channel: Channel,
    question: &impl Serialize,
    silence: Duration,
) -> Result<A, FrameError> {
    let question = pando_protocol::codec::frame(question)?;
    let is_large = question.len() > PROGRESS_BYTES;
    let sending = send_question(connection, channel, question);
    let mut reader = if is_large {
        let delivering = async {
            let (writer, reader) = sending.await?;
            writer.stopped().await;
            Ok::<_, FrameError>(reader)
        };
        Traffic::of(connection).unless_stalled(silence, delivering).await??
    } else {
        timeout(silence, sending)
            .await
            .map_err(|_| FrameError::Silent(silence))??
            .1
    };
    reader.limit_silence(Some(silence));
    reader.expect_answer().await
}
