//! Describes how a run ended.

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
        /// If the process was a worker, the delivery numbers of the messages that it had started but not finished.
        started: Vec<u64>,
    },
    /// The node has confirmed that it never started the run and never will.
    NeverStarted,
    /// The node stopped the run during its own shutdown, and the cluster learned of that only later. The child waits
    /// for `start_delay` before it is placed again.
    Stopped { start_delay: Duration },
    /// The run's session is over. The child is not placed again for `start_delay`.
    Lost { how: String, start_delay: Duration },
}
