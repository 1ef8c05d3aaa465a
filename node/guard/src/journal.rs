//! Marks the lines on standard error for the journal of systemd.

use std::sync::LazyLock;

use tracing::Level;

/// The prefix that tells the journal the priority of a line on standard error. It is empty if standard error is not the
/// journal.
pub fn priority(level: Level) -> &'static str {
    static IS_JOURNAL: LazyLock<bool> = LazyLock::new(|| {
        let own = rustix::fs::fstat(rustix::stdio::stderr()).map(|file| format!("{}:{}", file.st_dev, file.st_ino));
        own.is_ok_and(|own| std::env::var("JOURNAL_STREAM") == Ok(own))
    });
    match level {
        _ if !*IS_JOURNAL => "",
        Level::ERROR => "<3>",
        Level::WARN => "<4>",
        Level::INFO => "<6>",
        _ => "<7>",
    }
}
