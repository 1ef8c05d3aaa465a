//! Lets tests count the work of the rules without a clock. In a release build this compiles to nothing.

use std::cell::Cell;

thread_local! {
    static VISITS: Cell<u64> = const { Cell::new(0) };
    static SWEPT: Cell<usize> = const { Cell::new(SWEPT_AT_ONCE) };
}

/// The rules look at a member, a worker, a dead letter or a line of a queue.
#[inline]
pub(crate) fn count_visit() {
    if cfg!(probes) {
        VISITS.set(VISITS.get() + 1);
    }
}

/// The looks on this thread so far.
pub fn visits() -> u64 {
    VISITS.get()
}

/// Messages that one entry of the log sweeps on this thread.
pub fn swept_at_once() -> usize {
    if cfg!(probes) { SWEPT.get() } else { SWEPT_AT_ONCE }
}

/// Runs `body` with smaller sweeps, so that a few messages take several entries of the log.
pub fn with_sweeps_of<T>(messages: usize, body: impl FnOnce() -> T) -> T {
    let before = SWEPT.replace(messages);
    let result = body();
    SWEPT.set(before);
    result
}

/// Messages that one entry of the log sweeps: some milliseconds of every voter. More wait for the next one.
pub const SWEPT_AT_ONCE: usize = 1_000;
