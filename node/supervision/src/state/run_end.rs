//! How a run came to its end.

use std::time::Duration;

use pando_protocol::cause::Exit;

/// The maximum length, in bytes, of the stored reason for a failed start or a node loss.
pub const MAX_WHY: usize = 512;

/// Why a run is over.
pub(crate) enum RunEnd {
    /// The runner has reported the exit.
    Exited {
        /// How the process ended.
        exit: Exit,
        /// The numbers of the deliveries that a worker had started and not settled.
        started: Vec<u64>,
    },
    /// The runner has promised that the run never started and never will.
    NeverStarted,
    /// The node stopped the run when it shut down, and proved that later. The child is not placed again for
    /// `start_delay`.
    Stopped { start_delay: Duration },
    /// The run's session is over. The child is not placed again for `start_delay`.
    Lost { how: String, start_delay: Duration },
}
