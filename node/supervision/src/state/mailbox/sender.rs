//! Records who has sent a message.

use std::num::NonZeroU64;

use pando_protocol::ids::Path;
use serde::{Deserialize, Serialize};

/// A hash of the sender's name, which takes less memory than the name. Only admins choose the names of trees and
/// certificates, so a sender cannot aim for the hash of another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SenderId(NonZeroU64);

impl SenderId {
    /// The sender of the notices about dead letters. No name has this hash.
    pub const NOTICES: Self = Self(NonZeroU64::MAX);

    /// A client with a certificate or a token.
    pub fn of_client(name: &str) -> Self {
        Self(NonZeroU64::MIN.saturating_add(stable_hash(name) >> 1))
    }

    /// All children of the tree in which `path` lies. The leading slash tells a tree from a client of the same name.
    pub fn of_tree(path: &Path) -> Self {
        Self::of_client(Path::root(&path.tree()).as_str())
    }
}

/// The FNV-1a hash of a text. The algorithm must never change, because snapshots contain its results.
pub(crate) fn stable_hash(text: &str) -> u64 {
    text.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}
