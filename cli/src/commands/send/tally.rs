//! Counts the lines that the mailbox has accepted, and tells the user how to continue after a failure.

use std::time::Duration;

use pando_protocol::ids::Path;
use pando_protocol::mail::{Dropped, Duplicates};

use super::lines::LineBatch;
use super::messages;
use crate::exit::Failure;
use crate::human;

/// What became of the lines of a file.
#[derive(Debug, Default)]
pub struct SendTally {
    /// Messages that are new in the mailbox.
    pub accepted: u64,
    /// Messages that were known by their ids already.
    pub known: u64,
    /// The states of those.
    pub duplicates: Duplicates,
    /// The unique messages that were dropped. The index of each counts the lines of the file, from 0.
    pub dropped: Vec<Dropped>,
    /// When the last of the new messages is due, if they are scheduled.
    pub due: Option<u64>,
    /// The lines that the mailbox has, as sorted inclusive ranges. Adjacent ranges are merged.
    lines: Vec<(u64, u64)>,
    /// The lines whose outcome is unknown.
    unsure: Vec<(u64, u64)>,
    /// How long it took.
    pub took: Duration,
}

impl SendTally {
    /// Records that the mailbox has these lines. `accepted` of them are new, and `known` were duplicates.
    pub fn add(&mut self, first: u64, last: u64, accepted: u64, known: u64) {
        self.accepted += accepted;
        self.known += known;
        join(&mut self.lines, first, last);
    }

    /// Records the drops of a batch.
    pub fn add_dropped(&mut self, batch: &LineBatch, mut dropped: Vec<Dropped>) {
        dropped
            .iter_mut()
            .for_each(|one| one.index = batch.line_of(one.index) - 1);
        self.dropped.append(&mut dropped);
    }

    /// The number of lines that the mailbox has answered.
    pub fn count(&self) -> u64 {
        self.accepted + self.known + self.dropped.len() as u64
    }

    /// The mailbox may have these lines.
    pub fn add_unsure(&mut self, first: u64, last: u64) {
        join(&mut self.unsure, first, last);
    }

    /// The rate so far, `took` after the begin.
    pub fn rate(&self, took: Duration) -> u64 {
        let millis = u64::try_from(took.as_millis()).unwrap_or(u64::MAX).max(1);
        self.count().saturating_mul(1_000) / millis
    }

    /// Describes a complete success.
    pub fn describe(&self, path: &Path) -> String {
        let known = match self.known {
            0 => String::new(),
            known => format!("; {known} more were known already, and were not sent again"),
        };
        let dead = match self.duplicates.dead {
            0 => String::new(),
            dead => format!(
                " ({} among them: redrive, or purge and send again)",
                human::count(dead, "dead letter")
            ),
        };
        let dropped = self.dropped.last().map_or_else(String::new, |last| {
            let count = self.dropped.len();
            format!(
                "; {count} more dropped as unique, the last in favor of message {}",
                last.earlier_id
            )
        });
        let sent = messages(self.accepted);
        let took = human::duration(self.took);
        let rate = self.rate(self.took);
        format!("{sent} sent to {path} in {took} ({rate}/s){known}{dead}{dropped}\n")
    }

    /// The failure, with how far it got and how to go on. `skipped` lines were left out from the start.
    pub fn explain(&self, failure: Failure, path: &Path, skipped: u64) -> Failure {
        let far = match self.lines.as_slice() {
            [] if self.unsure.is_empty() => format!("nothing was sent to {path}"),
            [] => format!("the mailbox of {path} has confirmed no line"),
            lines => format!("the mailbox of {path} has {}", ranges(lines)),
        };
        let unsure = match self.unsure.as_slice() {
            [] => String::new(),
            unsure => format!("; {} may or may not be in it", ranges(unsure)),
        };
        failure.context(format!("{far}{unsure}; {}", self.next_step(skipped)))
    }

    fn next_step(&self, skipped: u64) -> String {
        let whole = match self.lines.as_slice() {
            [] => skipped,
            [(first, last)] if *first == skipped + 1 => *last,
            _ => return "send the missing lines separately".into(),
        };
        let again = "send them again if a duplicate is better than a lost message (with --id nothing is sent twice)";
        match (self.unsure.is_empty(), whole) {
            (true, 0) => "fix the error and send again".into(),
            (true, whole) => format!("continue with --skip {whole}"),
            (false, _) => again.into(),
        }
    }
}

/// Adds a range of lines that overlaps none.
fn join(ranges: &mut Vec<(u64, u64)>, first: u64, last: u64) {
    let at = ranges.partition_point(|(_, end)| *end < first);
    ranges.insert(at, (first, last));
    ranges.dedup_by(|next, before| {
        let touches = before.1 + 1 == next.0;
        if touches {
            before.1 = next.1;
        }
        touches
    });
}

/// Ranges in words: `line 7`, `lines 1 to 5, 9`.
fn ranges(ranges: &[(u64, u64)]) -> String {
    if let [(first, last)] = ranges
        && first == last
    {
        return format!("line {first}");
    }
    let mut each: Vec<String> = ranges.iter().map(|(first, last)| range(*first, *last)).collect();
    each.truncate(RANGES_SHOWN);
    let left = ranges.len() - each.len();
    let more = if left == 0 {
        String::new()
    } else {
        format!(" and {left} more ranges")
    };
    format!("lines {}{more}", each.join(", "))
}

fn range(first: u64, last: u64) -> String {
    if first == last {
        first.to_string()
    } else {
        format!("{first} to {last}")
    }
}

/// Ranges that are named before the rest is counted.
const RANGES_SHOWN: usize = 8;

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;

    fn explained(tally: &SendTally, skipped: u64) -> String {
        let failure = tally.explain(
            Failure::failed(anyhow!("it is full")),
            &"/shop/orders".parse().unwrap(),
            skipped,
        );
        format!("{:#}", failure.error.unwrap())
    }

    #[test]
    fn adjacent_line_ranges_are_merged_whatever_the_order_of_their_acknowledgements() {
        let mut tally = SendTally::default();
        for (first, last) in [(11, 20), (1, 10), (31, 40), (21, 30)] {
            tally.add(first, last, 10, 0);
        }
        assert_eq!((tally.lines.as_slice(), tally.accepted), ([(1, 40)].as_slice(), 40));
        assert_eq!(
            explained(&tally, 0),
            "the mailbox of /shop/orders has lines 1 to 40; continue with --skip 40: it is full"
        );
    }

    #[test]
    fn a_failed_send_names_the_missing_lines_and_those_with_an_unknown_outcome() {
        let mut tally = SendTally::default();
        assert_eq!(
            explained(&tally, 0),
            "nothing was sent to /shop/orders; fix the error and send again: it is full"
        );
        assert_eq!(
            explained(&tally, 7),
            "nothing was sent to /shop/orders; continue with --skip 7: it is full"
        );
        tally.add(8, 10, 3, 0);
        assert!(explained(&tally, 7).contains("continue with --skip 10"));
        tally.add_unsure(11, 12);
        assert!(
            explained(&tally, 7).contains("lines 11 to 12 may or may not be in it; send them again if"),
            "{}",
            explained(&tally, 7)
        );
        tally.add(20, 20, 1, 0);
        assert!(
            explained(&tally, 7).starts_with("the mailbox of /shop/orders has lines 8 to 10, 20;"),
            "{}",
            explained(&tally, 7)
        );
    }

    #[test]
    fn the_summary_of_a_send_shows_the_count_and_the_rate() {
        let mut tally = SendTally {
            took: Duration::from_millis(500),
            ..SendTally::default()
        };
        tally.add(1, 1_000, 990, 10);
        assert_eq!(
            tally.describe(&"/shop/orders".parse().unwrap()),
            "990 messages sent to /shop/orders in 500 ms (2000/s); 10 more were known already, and were not sent again\n"
        );
    }
}
