//! Lists the last errors of messages, and how many messages have each.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use pando_protocol::fixed_texts::without_run_time;
use pando_protocol::ids::Path;
use pando_protocol::mail::{AttemptEnd, ErrorCounts, Purgeable};
use pando_protocol::rejection::Rejection;

use super::with_exact_ids;
use crate::mail::sending::any_mailbox;
use crate::mail::{FailureRecord, State, select};
use crate::state::cluster::Cluster;

/// The most errors that are counted one by one. They fit on one screen.
const ERRORS_SHOWN: usize = 20;

/// Counts the messages that a purge would take by their last errors.
pub fn last_errors(cluster: &Cluster, of: &Path, among: &Purgeable) -> Result<ErrorCounts, Rejection> {
    let mailbox = any_mailbox(cluster, of)?;
    Ok(match among {
        Purgeable::Waiting(filter) => {
            let messages = mailbox.messages.values();
            let chosen = messages.filter(|message| !matches!(message.state, State::Held(_)) && message.matches(filter));
            count(chosen.map(|message| message.failure_record.as_ref()?.counted_error()))
        }
        Purgeable::Dead(letters) => {
            let letters = &with_exact_ids(mailbox, letters);
            let chosen = select(mailbox, letters, 0, cluster.head.now);
            count(chosen.map(|number| mailbox.dead[&number].failure_record.counted_error()))
        }
    })
}

fn count<'e>(errors: impl Iterator<Item = Option<&'e str>>) -> ErrorCounts {
    let mut counts = ErrorCounts::default();
    let mut by_error = BTreeMap::<&str, u64>::new();
    for error in errors {
        match error {
            Some(error) => *by_error.entry(error).or_default() += 1,
            None => counts.without_error += 1,
        }
    }
    let mut sorted = Vec::from_iter(by_error);
    sorted.sort_by_key(|(_, count)| Reverse(*count));
    for (error, count) in sorted {
        if counts.errors.len() < ERRORS_SHOWN {
            counts.errors.push((error.into(), count));
        } else {
            counts.others += count;
        }
    }
    counts
}

impl FailureRecord {
    /// The last error, without the time after which a worker has crashed. That time would set each crash apart.
    fn counted_error(&self) -> Option<&str> {
        let line = self.last_error()?;
        let crash = self.last_failure().filter(|attempt| attempt.how == AttemptEnd::Crashed);
        if crash.is_some_and(|crash| crash.error_line() == line) {
            return Some(without_run_time(line));
        }
        Some(line)
    }

    /// One line of the last failure, crash or rejection since the message was sent or redriven.
    pub(crate) fn last_error(&self) -> Option<&str> {
        let last = self.attempts.last()?;
        if last.how == AttemptEnd::Rejected && last.life == self.life {
            return Some(last.error_line());
        }
        Some(self.last_failure()?.error_line())
    }
}
