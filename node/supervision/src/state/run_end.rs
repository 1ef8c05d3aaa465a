//! How a run came to its end.

use std::time::Duration;

use pando_protocol::cause::Exit;

/// Most bytes that are kept of why something could not be started or how a node was lost.
pub const MAX_WHY: usize = 512;

/// Why a run is over.
pub(crate) enum RunEnd {
    /// Its runner reported the exit.
    Exited {
        /// How it ended.
        exit: Exit,
        /// The hands that a worker had started and not settled.
        started: Vec<u64>,
    },
    /// Its runner promised that it never started and never will.
    NeverStarted,
    /// It was stopped with its node, which proves that later. The child is not placed again before `brake` from now.
    Stopped { start_delay: Duration },
    /// Its session is over. The child is not placed again before `brake` from now.
    Lost { how: String, start_delay: Duration },
}
