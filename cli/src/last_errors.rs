//! Reports how many messages a purge deletes, grouped by their last error.
//! This goes to standard error, beside the total.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use pando_protocol::ids::Path;
use pando_protocol::mail::{Purgeable, ReportedState};
use pando_protocol::message::Freshness;
use pando_protocol::rejection::Rejection;
use pando_protocol::safe_text::one_line;

use crate::connection::Connection;
use crate::exit::{Code, Failure};
use crate::stderr::eprint_message;

/// The messages of a purge, counted by their last error.
#[derive(Debug, Default)]
pub struct LastErrors {
    errors: BTreeMap<String, u64>,
    others: u64,
    without_error: u64,
    /// Why the messages could not be counted.
    obstacle: Option<String>,
}

impl LastErrors {
    /// Counts the messages of these selections, which must not overlap.
    pub async fn count(
        connection: &Connection,
        path: &Path,
        selections: impl IntoIterator<Item = Purgeable>,
    ) -> Result<Self, Failure> {
        let mut all = Self::default();
        for among in selections {
            let counts = match connection.last_errors(path, among).await {
                Ok(read) => read.confirmed()?,
                Err(failure) => return Self::uncounted(failure),
            };
            for (error, count) in counts.errors {
                *all.errors.entry(error).or_default() += count;
            }
            all.others += counts.others;
            all.without_error += counts.without_error;
        }
        Ok(all)
    }

    /// Counts the waiting messages with these ids.
    pub async fn of_waiting(connection: &Connection, path: &Path, ids: &[String]) -> Result<Self, Failure> {
        let mut all = Self::default();
        let mut seen = BTreeSet::new();
        for id in ids {
            let status = match connection.message_status(path, id, Freshness::Linearizable).await {
                Ok(read) => read.confirmed()?,
                Err(failure) => return Self::uncounted(failure),
            };
            if status.state != ReportedState::Waiting || !seen.insert(status.id) {
                continue;
            }
            match status.last_error {
                Some(error) => *all.errors.entry(error).or_default() += 1,
                None => all.without_error += 1,
            }
        }
        Ok(all)
    }

    /// A purge must also work on a busy node. If the request itself is wrong, the purge gets its own refusal.
    fn uncounted(failure: Failure) -> Result<Self, Failure> {
        let is_busy = matches!(failure.rejection(), Some(Rejection::Busy { .. }));
        if failure.code == Some(Code::Unreached) && !is_busy {
            return Err(failure);
        }
        Ok(Self {
            obstacle: failure.error.map(|error| format!("{error:#}")),
            ..Self::default()
        })
    }

    /// Adds the counts to the request for a confirmation.
    pub fn add_to(&self, question: Failure) -> Failure {
        question.with_notes(self.note("by last error").into_iter().collect())
    }

    /// Prints the counts of a dry run.
    pub fn print(&self) {
        if let Some(note) = self.note("by last error") {
            eprint_message(format_args!("pando: {note}"));
        }
    }

    /// Prints the counts after a purge that has taken this many messages.
    pub fn print_after(&self, purged: u64) {
        if purged == self.errors.values().sum::<u64>() + self.others + self.without_error {
            self.print();
        } else if let Some(note) = self.note("by last error, as counted just before the purge") {
            eprint_message(format_args!("pando: {note}"));
        }
    }

    /// The result is `None` if no message has an error.
    fn note(&self, title: &str) -> Option<String> {
        if let Some(obstacle) = &self.obstacle {
            return Some(format!("the last errors were not counted: {obstacle}"));
        }
        if self.errors.is_empty() {
            return None;
        }
        let mut rows = Vec::from_iter(self.errors.iter().map(|(error, count)| (*count, error.as_str())));
        rows.sort_by_key(|(count, _)| Reverse(*count));
        rows.extend([(self.others, "(other errors)"), (self.without_error, "(no error)")]);
        rows.retain(|(count, _)| *count > 0);
        let width = rows.iter().map(|(count, _)| count.to_string().len()).max()?;
        let mut text = format!("{title}:");
        for (count, error) in rows {
            text += &format!("\n{count:>width$}  {}", one_line(error));
        }
        Some(text)
    }
}
