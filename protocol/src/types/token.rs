//! Defines tokens, with which people and programs authenticate over HTTP, and revoked certificates.
//! The cluster stores only the hashes of tokens.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::types::ids::{NodeName, Path, TokenName};
use crate::types::role::Role;

/// The most tokens in a cluster. Looking one up by its name visits all of them.
pub const MAX_TOKENS: usize = 1_000;
/// The longest life of a token, in days.
pub const MAX_TOKEN_DAYS: u32 = 3_650;
/// The life of a token in days, unless its creator chooses another one.
pub const DEFAULT_TOKEN_DAYS: u32 = 30;
const SECRET_PREFIX: &str = "pando_";
const SECRET_BYTES: usize = 32;
/// The most names whose certificates can be revoked in a cluster.
pub const MAX_REVOCATIONS: usize = 1_000;
/// The most revoked tokens that a cluster remembers. Beyond that, it forgets the one that expires first.
pub const MAX_REVOKED_TOKENS: usize = 10_000;

/// A change of who has access.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TokenChange {
    /// Adds a token. It replaces an expired token of the same name.
    Create {
        /// The name that events show.
        name: TokenName,
        /// What the holder of the token may do.
        role: TokenRole,
        /// The path to which the token is limited.
        path: Option<Path>,
        /// The number of days for which the token is valid.
        days: u32,
        /// The hash of the token's secret.
        hash: TokenHash,
    },
    /// Removes a token.
    Revoke(TokenName),
    /// Revokes all certificates that have been issued to a person, a program or a removed node so far. From version 11
    /// of the rules, it also revokes the tokens that this name has created.
    RevokeCertificates {
        /// The name in the certificates.
        name: NodeName,
        /// The current time on the client, in milliseconds since the Unix epoch. Certificates are revoked up to this
        /// time, or up to the leader's time if that is later.
        now: u64,
    },
}

/// The revoked certificates of one name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revocation {
    /// The name in the certificates.
    pub name: NodeName,
    /// Certificates that were made until this time are refused. It counts milliseconds since the Unix epoch.
    pub until: u64,
}

impl Revocation {
    /// The revocation of the certificates of `name` that were made until `until`.
    pub fn new(name: NodeName, until: u64) -> Self {
        Self { name, until }
    }
}

/// A token without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "json", derive(utoipa::ToSchema))]
pub struct TokenRow {
    /// The name that events show.
    pub name: TokenName,
    /// What the holder of the token may do.
    pub role: TokenRole,
    /// If this is set, the token is valid only at and below this path.
    pub path: Option<Path>,
    /// When the token was created, in milliseconds since the Unix epoch.
    pub created: u64,
    /// When the token expires, in milliseconds since the Unix epoch.
    pub expires: u64,
}

/// A token without its secret, as lists show it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "json", derive(utoipa::ToSchema), schema(as = TokenRow))]
pub struct ListedToken {
    /// The name that events show.
    pub name: TokenName,
    /// What the holder of the token may do.
    pub role: TokenRole,
    /// If this is set, the token is valid only at and below this path.
    pub path: Option<Path>,
    /// When the token was created, in milliseconds since the Unix epoch.
    pub created: u64,
    /// When the token expires, in milliseconds since the Unix epoch.
    pub expires: u64,
    /// Who created the token: the name in a certificate, or `token NAME`. Rules before version 8 did not record it.
    pub created_by: Option<String>,
}

impl ListedToken {
    /// A token with its creator, if that is known.
    pub fn new(token: TokenRow, created_by: Option<String>) -> Self {
        let TokenRow {
            name,
            role,
            path,
            created,
            expires,
        } = token;
        Self {
            name,
            role,
            path,
            created,
            expires,
            created_by,
        }
    }
}

/// The roles that a token can have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "json", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum TokenRole {
    /// May do everything.
    Admin,
    /// May only read.
    Viewer,
    /// May only send messages and ask for replies.
    Producer,
    /// May read, restart, scale, drain and redrive.
    Operator,
}

impl From<TokenRole> for Role {
    fn from(role: TokenRole) -> Self {
        match role {
            TokenRole::Admin => Self::Admin,
            TokenRole::Viewer => Self::Viewer,
            TokenRole::Producer => Self::Producer,
            TokenRole::Operator => Self::Operator,
        }
    }
}

/// The SHA-256 hash of a secret. A secret has 256 random bits, so it needs neither a salt nor a slow hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TokenHash(pub [u8; 32]);

#[cfg(feature = "hashes")]
impl TokenHash {
    /// The hash of this secret.
    pub fn of(secret: &str) -> Self {
        let digest = ring::digest::digest(&ring::digest::SHA256, secret.as_bytes());
        Self(digest.as_ref().try_into().expect("a SHA-256 hash has 32 bytes"))
    }
}

/// A token as an agent passes it on to a voter. It holds the secret, because the hash is in every backup.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenPass {
    /// The secret of the token.
    pub secret: Arc<str>,
    /// Whether a token with a path may also read the nodes, the leader and the numbers of events. Some routes need them.
    pub has_overview: bool,
}

impl fmt::Debug for TokenPass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TokenPass").finish_non_exhaustive()
    }
}

/// Generates the random secret of a new token. It begins with `pando_`, so that secret scanners can recognize a leaked
/// one.
#[cfg(feature = "hashes")]
pub fn new_secret() -> std::io::Result<String> {
    let random = ring::rand::generate::<[u8; SECRET_BYTES]>(&ring::rand::SystemRandom::new());
    let bytes = random
        .map_err(|_| std::io::Error::other("the system gives no random numbers"))?
        .expose();
    Ok(format!(
        "{SECRET_PREFIX}{}",
        bytes.map(|byte| format!("{byte:02x}")).concat()
    ))
}

/// Whether a text holds something that looks like the secret of a token.
pub fn holds_secret(text: &str) -> bool {
    let is_secret = |rest: &str| rest.bytes().take_while(u8::is_ascii_hexdigit).count() == 2 * SECRET_BYTES;
    // `contains` is much faster than `split`, and few texts have the prefix.
    text.contains(SECRET_PREFIX) && text.split(SECRET_PREFIX).skip(1).any(is_secret)
}

/// Why a request about a token, or with a token, was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum TokenRefusal {
    /// No token has this name.
    #[error("there is no token {0}: `pando token ls` shows what there is")]
    Missing(TokenName),
    /// A valid token has this name.
    #[error("token {0} exists already: choose another name, or run `pando token revoke {0}` first")]
    Exists(TokenName),
    /// The caller's token is not accepted.
    #[error("the token is unknown, expired or revoked: `pando token create` makes a new one")]
    Invalid,
    /// The caller's token does not allow the request, for this reason.
    #[error("{0}: `pando token create` makes another token")]
    Insufficient(String),
}
