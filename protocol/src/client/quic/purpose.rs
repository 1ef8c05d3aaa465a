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
    /// Raft's log and votes, forwarded streams, or the session of an older runner.
    Cluster = 2,
    /// Raft's heartbeats and nothing else.
    Heartbeats = 3,
    /// Long answers and logs between nodes. The receiver buffers little of each stream, because its own client may be slow.
    Bulk = 4,
    /// The session of a runner. A voter may have thousands of these. An older voter takes it for [`Self::Cluster`].
    Session = 5,
}

impl Purpose {
    /// Awaits `connecting`. All purposes use the same timers, so this method exists only for programs that already call it.
    pub async fn timing<T>(self, connecting: impl Future<Output = T>) -> T {
        connecting.await
    }

    /// The purpose that the other side stated. It is `None` if that side is of the first release.
    pub fn of(incoming: &Incoming) -> Option<Self> {
        Self::in_id(&incoming.orig_dst_cid())
    }

    fn in_id(id: &[u8]) -> Option<Self> {
        let stated = id.strip_prefix(MARK).filter(|stated| !stated.is_empty())?;
        let known = [Self::Session, Self::Cluster, Self::Heartbeats, Self::Bulk];
        Some(known.into_iter().find(|known| stated.starts_with(&known.bytes())).unwrap_or(Self::Requests))
    }

    /// Whether leases or leadership depend on such a connection.
    pub fn is_urgent(self) -> bool {
        matches!(self, Self::Cluster | Self::Heartbeats | Self::Session)
    }

    /// A new connection id that states this purpose.
    pub(super) fn connection_id(self) -> ConnectionId {
        let stated = [MARK, &self.bytes()].concat();
        let random = RandomConnectionIdGenerator::new(ID_BYTES - stated.len()).generate_cid();
        ConnectionId::new(&[&stated[..], &random].concat())
    }

    /// Older nodes read only the first byte.
    fn bytes(self) -> Vec<u8> {
        if self == Self::Session { [&[Self::Cluster as u8][..], b"sess"].concat() } else { vec![self as u8] }
    }
}

const MARK: &[u8] = b"pando:";
/// The longest id. RFC 9000 (section 7.2) asks for at least 8 bytes that nobody can predict, and 9 or more remain.
const ID_BYTES: usize = 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_purpose_is_read_back_and_older_nodes_take_a_session_for_cluster_traffic() {
        for purpose in [Purpose::Requests, Purpose::Cluster, Purpose::Heartbeats, Purpose::Bulk, Purpose::Session] {
            assert_eq!(Purpose::in_id(&purpose.connection_id()), Some(purpose));
        }
        assert!(Purpose::Session.connection_id().starts_with(b"pando:\x02"));
    }
}
