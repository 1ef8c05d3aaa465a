//! Defines a batch of commands in encoded form. The leader encodes it once, and each voter decodes it once.
//!
//! ```text
//!   proposer ── seals ──► log (bytes) ──► frame to a follower: log id | bytes ──► log there (bytes)
//!                          └──► state machine: opens it                            └──► state machine: opens it
//! ```
//!
//! The log and the network use the same bytes, except that a frame begins with the log id. So replication copies them
//! without encoding them again. A follower decodes an arriving batch at once to check it, and keeps the result for its
//! state machine.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use pando_protocol::codec::{self, CodecError, ENTRY_LIMIT};
use pando_supervision::Batch;
use serde::{Deserialize, Serialize};

/// The byte that marks a payload as a batch. It is the index of the variant [`SealedPayload::Batch`].
const MARK: u8 = 1;

/// Serializes a borrowed batch as the payload of a log entry. `Batch` has the same variant index here as in the payload
/// enums of the network ([`super::wire::Payload`]) and of the log files. So the encoded bytes are valid in both places.
#[derive(Serialize)]
enum Writing<'a> {
    #[allow(dead_code)] // This variant only gives `Batch` the index 1.
    Blank,
    Batch(&'a Batch),
}

#[derive(Deserialize)]
enum SealedPayload {
    Blank,
    Batch(Batch),
}

/// An encoded batch of commands, as it is stored in the log and sent to followers. Clones share the bytes.
///
/// A batch that came from the network also caches its decoded form, until the first call of [`Self::open`] takes it.
#[derive(Clone, Serialize, Deserialize)]
#[serde(from = "Bytes", into = "Bytes")]
pub struct Sealed {
    /// The codec's version byte, then [`MARK`], then the encoded batch.
    bytes: Bytes,
    open: Arc<Mutex<Option<Batch>>>,
}

impl Sealed {
    /// Encodes a batch. Even the leader later decodes it from these bytes, so all voters apply exactly the same
    /// commands.
    ///
    /// This fails if the batch exceeds [`ENTRY_LIMIT`] bytes.
    pub fn new(batch: &Batch) -> Result<Self, CodecError> {
        Self::under(u32::MAX, batch)
    }

    /// Encodes a batch so that voters can read it if they know only version `rules` of the state machine. Optional
    /// fields of later versions are left out.
    ///
    /// This fails if the batch exceeds [`ENTRY_LIMIT`] bytes, and with [`CodecError::TooNew`] if a command requires a
    /// newer version.
    pub fn under(rules: u32, batch: &Batch) -> Result<Self, CodecError> {
        let mut bytes = Vec::with_capacity(256);
        codec::encode_under::<ENTRY_LIMIT>(rules, &mut bytes, &Writing::Batch(batch))?;
        // Drop the vector's unused capacity. The log caches these bytes for a long time and counts only their length,
        // so unused capacity would let the cache exceed its memory limit.
        Ok(Self::from(Bytes::from(bytes.into_boxed_slice())))
    }

    /// Wraps a payload from the log without decoding it. Returns `None` if it is not a batch.
    pub fn stored(bytes: &Bytes) -> Option<Self> {
        matches!(**bytes, [codec::VERSION | codec::EXTENDED_VERSION, MARK, ..]).then(|| Self::from(bytes.clone()))
    }

    /// Builds the stored form of a batch that arrived from the leader, and caches the decoded `batch`. `behind_the_id`
    /// holds the bytes of the network frame after the log id. Returns `None` if they do not begin with the marker of a
    /// batch.
    pub fn received(version: u8, behind_the_id: &[u8], batch: Batch) -> Option<Self> {
        let written = behind_the_id.strip_prefix(&[MARK])?;
        let bytes = [&[version, MARK], written].concat().into();
        Some(Self {
            bytes,
            open: Arc::new(Mutex::new(Some(batch))),
        })
    }

    /// The bytes as the log stores them.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// The bytes to send after the log id in a network frame. They are the stored bytes without the codec's version
    /// byte.
    pub fn behind_the_id(&self) -> &[u8] {
        &self.bytes[1..]
    }

    /// Whether a decoded batch is waiting to be taken.
    pub fn is_open(&self) -> bool {
        self.open.lock().unwrap_or_else(PoisonError::into_inner).is_some()
    }

    /// Returns the batch. If a decoded copy is cached, this takes it out of the cache. Otherwise it decodes the bytes,
    /// which can fail if a newer build wrote them.
    pub fn open(&self) -> Result<Batch, CodecError> {
        let open = self.open.lock().unwrap_or_else(PoisonError::into_inner).take();
        open.map_or_else(|| self.decode(), Ok)
    }

    /// Decodes the batch from its bytes. This can be repeated.
    pub fn decode(&self) -> Result<Batch, CodecError> {
        match codec::decode::<SealedPayload, ENTRY_LIMIT>(&self.bytes)? {
            SealedPayload::Batch(batch) => Ok(batch),
            SealedPayload::Blank => Err(CodecError::Malformed("expected a batch, found nothing".into())),
        }
    }
}

impl From<Bytes> for Sealed {
    fn from(bytes: Bytes) -> Self {
        Self {
            bytes,
            open: Arc::default(),
        }
    }
}
impl From<Sealed> for Bytes {
    fn from(sealed: Sealed) -> Self {
        sealed.bytes
    }
}

impl PartialEq for Sealed {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}
impl Eq for Sealed {}

impl fmt::Debug for Sealed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.decode() {
            Ok(batch) => batch.fmt(f),
            Err(error) => write!(f, "{} bytes: {error}", self.bytes.len()),
        }
    }
}
impl fmt::Display for Sealed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes of commands", self.bytes.len())
    }
}
