//! Lets tests count the work of the rules without a clock. In a release build this compiles to nothing.

use std::cell::Cell;

thread_local! {
    static VISITS: Cell<u64> = const { Cell::new(0) };
    static SWEPT: Cell<usize> = const { Cell::new(SWEPT_AT_ONCE) };
}

/// Counts one visit by the rules to a member, a worker, a dead letter or an entry of a queue.
#[inline]
pub(crate) fn count_visit() {
    if cfg!(instrumented) {
        VISITS.set(VISITS.get() + 1);
    }
}

/// The number of visits that this thread has counted so far.
pub fn visits() -> u64 {
    VISITS.get()
}

/// The most messages that a bulk operation on a mailbox, such as a purge, handles in one log entry. A test can lower
/// this for its thread with [`with_sweeps_of`].
pub fn swept_at_once() -> usize {
    if cfg!(instrumented) { SWEPT.get() } else { SWEPT_AT_ONCE }
}

/// Runs `body` while bulk operations on mailboxes, such as a purge, handle at most `messages` per log entry. A test
/// then needs only a few messages to make such an operation span several entries.
pub fn with_sweeps_of<T>(messages: usize, body: impl FnOnce() -> T) -> T {
    let before = SWEPT.replace(messages);
    let result = body();
    SWEPT.set(before);
    result
}

/// The most messages that a bulk operation on a mailbox, such as a purge, handles in one log entry. That takes each
/// voter a few milliseconds. The remaining messages wait for the next entry.
pub const SWEPT_AT_ONCE: usize = 1_000;
