//! Each run gets a random secret, with which it authenticates its requests on the node's local socket.
//! The secrets exist only in memory, and a secret becomes invalid when its run ends.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use pando_protocol::ids::Path;
use pando_protocol::spec::ProcessSpec;
use pando_protocol::token::TokenHash;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

/// The most connections that one run may have to the node's local socket. A process needs only one, so this allows for
/// many subprocesses.
pub const CONNECTIONS_OF_A_RUN: usize = 256;

/// A shared list of the runs that may use the node socket. Clones refer to the same list.
#[derive(Debug, Clone, Default)]
pub struct SecretBoard(Arc<Mutex<BTreeMap<TokenHash, KnownRun>>>);

/// The run to which a secret belongs.
#[derive(Debug, Clone)]
pub struct KnownRun {
    /// The child.
    pub path: Path,
    /// The path that counts as the sender when the run sends a request to a mailbox and waits for the reply. All
    /// workers of a pool use the pool's path, so that one worker can retry a request that another one has sent.
    pub asks_as: Path,
    /// Whether the run may read the problems of the cluster.
    pub reads_problems: bool,
    /// The permits for the connections that the run may still open.
    pub connections: Arc<Semaphore>,
    /// This token is cancelled when the run ends.
    pub ended: CancellationToken,
}

impl SecretBoard {
    /// The run that has this secret.
    pub fn recognize(&self, secret: &str) -> Option<KnownRun> {
        let hash = TokenHash::of(secret);
        self.runs().get(&hash).cloned()
    }

    /// Creates the secret with which a run authenticates to this node. It is valid until the returned entry is dropped.
    pub(super) fn issue(&self, path: &Path, spec: &ProcessSpec) -> (String, SecretEntry) {
        let secret = format!("{:032x}{:032x}", rand::random::<u128>(), rand::random::<u128>());
        let entry = self.admit(TokenHash::of(&secret), path, spec);
        (secret, entry)
    }

    /// Accepts the secret with this hash until the returned entry is dropped.
    pub(super) fn admit(&self, hash: TokenHash, path: &Path, spec: &ProcessSpec) -> SecretEntry {
        let pool = if path.index().is_some() && spec.parameters().is_none() {
            path.parent()
        } else {
            None
        };
        let run = KnownRun {
            path: path.clone(),
            asks_as: pool.unwrap_or_else(|| path.clone()),
            connections: Arc::new(Semaphore::new(CONNECTIONS_OF_A_RUN)),
            ended: CancellationToken::new(),
            reads_problems: spec.reads_problems,
        };
        self.runs().insert(hash, run);
        SecretEntry(self.clone(), hash)
    }

    fn runs(&self) -> MutexGuard<'_, BTreeMap<TokenHash, KnownRun>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Makes a secret invalid when it is dropped.
pub struct SecretEntry(SecretBoard, TokenHash);

impl SecretEntry {
    pub fn hash(&self) -> TokenHash {
        self.1
    }
}

impl Drop for SecretEntry {
    fn drop(&mut self) {
        let run = self.0.runs().remove(&self.1);
        if let Some(run) = run {
            run.ended.cancel();
        }
    }
}
