//! The purpose of a connection, which the dialling side states in its first packet.
//!
//! A node has to choose the thread for a connection before the handshake begins. The only thing that it can read so early is the
//! connection id that the other side picked, so the first bytes of that id carry the purpose. The first release picks a random id and
//! ignores ours. A stated purpose therefore also shows that the other side is newer than the first release.
//!
//! A purpose grants no rights. The node checks it against the certificate after the handshake.

use quinn::{ConnectionId, Incoming};
use quinn_proto::{ConnectionIdGenerator, RandomConnectionIdGenerator};

/// What a connection is used for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Purpose {
    /// Requests of clients, also if a node passes them on.
    Requests = 1,
    /// Raft's log and votes, or the session of a runner.
    Cluster = 2,
    /// Raft's heartbeats and nothing else.
    Heartbeats = 3,
    /// Long answers and logs between nodes. The receiver buffers little of each stream, because its own client may be slow.
    Bulk = 4,
}

impl Purpose {
    /// Awaits `connecting`. All purposes use the same timers, so this method exists only for programs that already call it.
    pub async fn timing<T>(self, connecting: impl Future<Output = T>) -> T {
        connecting.await
    }

    /// The purpose that the other side stated. It is `None` if that side is of the first release.
    pub fn of(incoming: &Incoming) -> Option<Self> {
        let id = incoming.orig_dst_cid();
        let stated = *id.strip_prefix(MARK)?.first()?;
        let known = [Self::Cluster, Self::Heartbeats, Self::Bulk].into_iter().find(|known| *known as u8 == stated);
        Some(known.unwrap_or(Self::Requests))
    }

    /// Whether leases or leadership depend on such a connection.
    pub fn is_urgent(self) -> bool {
        matches!(self, Self::Cluster | Self::Heartbeats)
    }

    /// A new connection id that states this purpose.
    pub(super) fn connection_id(self) -> ConnectionId {
        let random = RandomConnectionIdGenerator::new(RANDOM_BYTES).generate_cid();
        ConnectionId::new(&[MARK, &[self as u8], &random].concat())
    }
}

const MARK: &[u8] = b"pando:";
/// An id has at most 20 bytes. RFC 9000 (section 7.2) asks for at least 8 that nobody can predict.
const RANDOM_BYTES: usize = 13;
