//! Carries a stream to a voter through another voter, if the direct link is broken.
//!
//! ```text
//!   node ── Hop::To ──► another voter ── Hop::From ──► the voter
//!        ◄────────────────── () ──────────────────────
//!        ◄═══════════ the bytes of the stream ════════►
//! ```
//!
//! The voter in the middle only copies bytes, so it can delay or lose a beat but never answer one. It never forwards a
//! stream that was already forwarded, so a stream passes through at most one other voter.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use pando_client::frames::{FrameError, FrameReader, FrameWriter};
use pando_protocol::ids::NodeName;
use pando_protocol::message::Channel;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use super::{IncomingStream, Lane, Peers};
use crate::directory::Directory;

/// The first frame of a stream, and the second hop of the longest network profile, must not take longer.
const SETUP_LIMIT: Duration = Duration::from_secs(5);

/// The first frame on a stream of [`Channel::Forward`]. Variants are only ever appended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Hop {
    /// Asks the receiver to forward this stream.
    To {
        /// The voter that should get it.
        voter: NodeName,
        /// The byte that identifies the channel of the stream.
        channel: u8,
    },
    /// Asks the receiver to serve this stream as if `node` had opened it.
    From {
        /// The node that opened the stream. The forwarding voter has checked its certificate.
        node: NodeName,
        /// The byte that identifies the channel of the stream.
        channel: u8,
    },
}

/// Opens a stream to `voter` through the voter `via`, which has a name and an address.
///
/// This fails if a hop does not work within `limit`.
pub async fn open(
    peers: &Peers,
    (via, address): (&NodeName, &str),
    voter: &NodeName,
    channel: Channel,
    limit: Duration,
) -> io::Result<(FrameWriter, FrameReader)> {
    let opening = async {
        let (mut writer, mut reader) = peers.open(Lane::Session, Channel::Forward, via, address, limit).await?;
        writer.rank(channel);
        writer
            .send(&Hop::To {
                voter: voter.clone(),
                channel: channel as u8,
            })
            .await?;
        reader.expect::<()>().await?;
        Ok((writer, reader))
    };
    timeout(limit, opening).await?
}

/// Serves a stream of [`Channel::Forward`]. A stream for another voter is forwarded until it ends. A stream for this
/// voter is returned, with the name and the channel of its origin.
pub async fn serve(
    mut stream: IncomingStream,
    peers: &Peers,
    directory: &Directory,
) -> io::Result<Option<IncomingStream>> {
    let hop = timeout(SETUP_LIMIT, stream.reader.expect::<Hop>()).await??;
    let (Hop::To { channel, .. } | Hop::From { channel, .. }) = hop;
    let (channel, lane) = match Channel::from_byte(channel) {
        // This connection is open already, so the first beat waits for no handshake.
        Some(channel @ Channel::Lease) => (channel, Lane::Session),
        Some(channel @ (Channel::Session | Channel::Mail | Channel::Peer)) => (channel, Lane::Forwarded),
        _ => return Err(io::Error::other(format!("channel {channel} is not forwarded"))),
    };
    let members = directory.members();
    let address_of = |name: &NodeName| {
        members
            .get(name)
            .ok_or_else(|| io::Error::other(format!("{name} is no voter")))
    };
    match hop {
        Hop::From { node, .. } => {
            address_of(&stream.peer.name)?;
            stream.writer.send(&()).await?;
            stream.peer.name = node;
            stream.channel = channel;
            Ok(Some(stream))
        }
        Hop::To { voter, .. } => {
            let (mut writer, reader) = peers
                .open(lane, Channel::Forward, &voter, address_of(&voter)?, SETUP_LIMIT)
                .await?;
            writer.rank(channel);
            stream.writer.rank(channel);
            writer
                .send(&Hop::From {
                    node: stream.peer.name,
                    channel: channel as u8,
                })
                .await?;
            tokio::try_join!(copy(stream.reader, writer), copy(reader, stream.writer))?;
            Ok(None)
        }
    }
}

async fn copy(mut reader: FrameReader, mut writer: FrameWriter) -> Result<(), FrameError> {
    while let Some(piece) = reader.next_bytes().await? {
        writer.send_frames(&piece).await?;
    }
    writer.finish();
    Ok(())
}

/// The voters that this node's session reaches through another voter, and the voter that answers its beats. Clones
/// share them.
#[derive(Debug, Clone, Default)]
pub struct Detours {
    by_voter: Arc<Mutex<BTreeMap<NodeName, Detour>>>,
    last_answer: Arc<Mutex<Option<BeatAnswer>>>,
}

/// An answer to a beat. Only a leader with a majority gives one.
#[derive(Debug, Clone)]
pub struct BeatAnswer {
    /// The voter that has answered.
    pub leader: NodeName,
    /// When the answer arrived.
    pub at: Instant,
    valid_for: Duration,
}

#[derive(Debug)]
struct Detour {
    via: NodeName,
    since: Instant,
    /// Until when the voter counts as the leader, because it has answered a beat.
    leads_until: Instant,
}

/// A detour that is in use. Dropping this ends its entry.
pub struct DetourInUse<'a>(&'a Detours, &'a NodeName);

impl Detours {
    /// Notes that `voter` is reached through `via`.
    pub fn begin<'a>(&'a self, voter: &'a NodeName, via: NodeName) -> DetourInUse<'a> {
        self.detours().insert(
            voter.clone(),
            Detour {
                via,
                since: Instant::now(),
                leads_until: Instant::now(),
            },
        );
        DetourInUse(self, voter)
    }

    /// Records that `voter` has answered a beat. It counts as the leader for `valid_for`.
    pub fn note_answer(&self, voter: &NodeName, valid_for: Duration) {
        let answer = BeatAnswer {
            leader: voter.clone(),
            at: Instant::now(),
            valid_for,
        };
        *self.last_answer.lock().unwrap_or_else(PoisonError::into_inner) = Some(answer);
        if let Some(detour) = self.detours().get_mut(voter) {
            detour.leads_until = Instant::now() + valid_for;
        }
    }

    /// The last answer to a beat, unless it is too old to say who leads.
    pub fn last_answer(&self) -> Option<BeatAnswer> {
        let answer = self.last_answer.lock().unwrap_or_else(PoisonError::into_inner).clone();
        answer.filter(|answer| answer.at.elapsed() < answer.valid_for)
    }

    /// The voter through which `voter` is reached.
    pub fn via(&self, voter: &NodeName) -> Option<NodeName> {
        self.detours().get(voter).map(|detour| detour.via.clone())
    }

    /// Whether the leader answers only over a detour. A voter then gets no log, and its state is out of date.
    pub fn is_leader_indirect(&self) -> bool {
        self.detours()
            .values()
            .any(|detour| detour.leads_until > Instant::now())
    }

    /// The detours that have lasted for at least `age`. Each is a pair of the target voter and the voter in the middle.
    pub fn older_than(&self, age: Duration) -> Vec<(NodeName, NodeName)> {
        let detours = self.detours();
        let old = detours.iter().filter(|(_, detour)| detour.since.elapsed() >= age);
        old.map(|(voter, detour)| (voter.clone(), detour.via.clone())).collect()
    }

    fn detours(&self) -> MutexGuard<'_, BTreeMap<NodeName, Detour>> {
        self.by_voter.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for DetourInUse<'_> {
    fn drop(&mut self) {
        self.0.detours().remove(self.1);
    }
}
