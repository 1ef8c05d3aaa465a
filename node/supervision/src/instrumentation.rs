//! Lets tests count the work of the rules without a clock. In a release build this compiles to nothing.

use std::cell::Cell;

thread_local! {
    static VISITS: Cell<u64> = const { Cell::new(0) };
    static BATCH: Cell<usize> = const { Cell::new(CHORE_BATCH) };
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
/// this for its thread with [`with_chore_batch`].
pub fn chore_batch() -> usize {
    if cfg!(instrumented) { BATCH.get() } else { CHORE_BATCH }
}

/// Runs `body` while bulk operations on mailboxes, such as a purge, handle at most `messages` per log entry. A test
/// then needs only a few messages to make such an operation span several entries.
pub fn with_chore_batch<T>(messages: usize, body: impl FnOnce() -> T) -> T {
    let before = BATCH.replace(messages);
    let result = body();
    BATCH.set(before);
    result
}

/// The most messages that a bulk operation on a mailbox, such as a purge, handles in one log entry. That takes each
/// voter a few milliseconds. The remaining messages wait for the next entry.
pub const CHORE_BATCH: usize = 1_000;
