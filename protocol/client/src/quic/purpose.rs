//! Defines the purpose of a connection, such as client requests or Raft heartbeats.
//! The dialling side states it in its first packet.
//!
//! A node needs the purpose to choose the thread for a connection, before the handshake begins. At that point it can
//! read only the connection id that the dialling side picked, so the first bytes of that id carry the purpose.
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
    /// Traffic between nodes: Raft's log and votes, and forwarded streams.
    Cluster = 2,
    /// Raft's heartbeats and nothing else.
    Heartbeats = 3,
    /// Large answers and log output that one node fetches from another for a client. The receiving node buffers little
    /// of each stream, because that client may read slowly.
    Bulk = 4,
    /// The connection over which a node keeps its session with the cluster. A voter may have thousands of these.
    Session = 5,
}

impl Purpose {
    /// The purpose that the dialling side stated. A connection that states none is for requests.
    pub fn of(incoming: &Incoming) -> Self {
        Self::in_id(&incoming.orig_dst_cid())
    }

    fn in_id(id: &[u8]) -> Self {
        let stated = id.strip_prefix(MARK).unwrap_or_default();
        [Self::Session, Self::Cluster, Self::Heartbeats, Self::Bulk]
            .into_iter()
            .find(|known| stated.starts_with(&known.bytes()))
            .unwrap_or(Self::Requests)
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

    /// The bytes that encode this purpose in a QUIC connection id. Those of `Session` begin with the byte of `Cluster`.
    fn bytes(self) -> Vec<u8> {
        if self == Self::Session {
            [&[Self::Cluster as u8][..], b"sess"].concat()
        } else {
            vec![self as u8]
        }
    }
}

const MARK: &[u8] = b"pando:";
/// The length in bytes of the connection ids that Pando picks, which is the most that QUIC allows. Such an id begins
/// with up to 11 bytes that say what the connection is for. That leaves at least 9 random bytes, and RFC 9000 (section
/// 7.2) requires 8.
const ID_BYTES: usize = 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_purpose_of_a_connection_round_trips() {
        for purpose in [
            Purpose::Requests,
            Purpose::Cluster,
            Purpose::Heartbeats,
            Purpose::Bulk,
            Purpose::Session,
        ] {
            assert_eq!(Purpose::in_id(&purpose.connection_id()), purpose);
        }
        assert!(Purpose::Session.connection_id().starts_with(b"pando:\x02"));
    }
}
