//! Why a runner ended without being told to.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use pando_node_host::disk::remedy;
use pando_protocol::ids::SessionId;

/// Why the runner ended without being told to.
#[derive(Debug, thiserror::Error)]
pub enum RunnerError {
    /// The guard died, and nothing that it ran is left.
    #[error("the guard has died: the children on this node could no longer be fenced, so all of them were killed")]
    GuardLost {
        /// The sessions that are known to be over by that.
        over: Vec<SessionId>,
    },
    /// The guard did not do its duty. It was killed, and nothing that it ran is left.
    #[error("{silence}, so the children on this node were not fenced: all of them were killed")]
    GuardSilent {
        /// What was wrong with it.
        silence: Silence,
        /// The sessions that are known to be over by that.
        over: Vec<SessionId>,
    },
    /// What the guard ran could not be killed in time.
    #[error(
        "{0}, and its children may still run: look for processes with PANDO_SESSION in their environment, and kill \
         them before you start this node again"
    )]
    NotCleanedUp(Silence),
    /// The session could not be written down before anything starts under it.
    #[error("cannot write the session to {}: {}, then start the node again", .path.display(), remedy(.source))]
    Record {
        /// The file.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
}

impl RunnerError {
    /// The sessions of which nothing is left, and of which the cluster may not know it.
    pub fn known_over(&self) -> &[SessionId] {
        match self {
            Self::GuardLost { over } | Self::GuardSilent { over, .. } => over,
            Self::NotCleanedUp(_) | Self::Record { .. } => &[],
        }
    }
}

/// What is wrong with the guard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Silence {
    /// It is dead.
    #[error("the guard has died")]
    Dead,
    /// It owed a word for so long.
    #[error("the guard has not answered for {0:?}")]
    Unanswered(Duration),
    /// The lease is over, and it did not say that it killed.
    #[error("the guard did not confirm that it killed the children of an expired lease")]
    Unfenced,
}
