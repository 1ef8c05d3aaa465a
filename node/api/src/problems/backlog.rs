//! Decides whether the messages that wait in a mailbox are a problem.

use std::time::Duration;

use pando_protocol::human;
use pando_protocol::mail::MailboxRow;
use pando_supervision::Cluster;
use pando_supervision::mail::State;

/// A shorter wait is never a problem, because the rates cover one minute.
const HARMLESS_WAIT: Duration = Duration::from_secs(60);
/// It is a problem if a message has waited this long, or if the mailbox needs longer to become empty.
const TOO_LONG: Duration = Duration::from_secs(300);
/// The search for the oldest message passes over at most this many that are held or delayed.
const MOST_SKIPPED: usize = 10_000;

/// Messages that wait too long.
pub struct Backlog {
    /// When the oldest of them was sent, in milliseconds since the Unix epoch.
    pub since: u64,
    /// How many wait, as a sentence.
    pub size: String,
    /// What happens at the present rates, in two sentences.
    pub outlook: String,
}

/// Messages do not count while they wait for a retry or for an earlier message of their key.
pub fn find(cluster: &Cluster, row: &MailboxRow) -> Option<Backlog> {
    if row.paused || row.closed || row.oldest_ms? < HARMLESS_WAIT.as_millis() as u64 {
        return None;
    }
    let mut messages = cluster.mailbox(&row.path)?.messages.values().take(MOST_SKIPPED);
    let oldest = messages.find(|message| {
        !matches!(
            message.state,
            State::Held(_) | State::Delayed(_) | State::Behind(_) | State::LastAttempt
        )
    })?;
    let age = cluster.head.now.saturating_sub(oldest.content.at);
    let due = row.waiting.saturating_sub(row.delayed);
    let outlook = outlook(age, due, row.enqueued_per_minute, row.done_per_minute)?;
    let size = format!(
        "The oldest of {} has waited for {}.",
        human::count(due, "message"),
        human::duration(age)
    );
    Some(Backlog {
        since: human::now().saturating_sub(age.as_millis() as u64),
        size,
        outlook,
    })
}

/// What happens if the rates of the last minute stay. It is `None` if that is no problem.
fn outlook(age: Duration, due: u64, sent: u64, done: u64) -> Option<String> {
    let needs = (due * 60)
        .checked_div(done.saturating_sub(sent))
        .map(Duration::from_secs);
    if age < HARMLESS_WAIT || (age < TOO_LONG && needs.is_some_and(|needs| needs <= TOO_LONG)) {
        return None;
    }
    let rates = format!("In the last minute, {sent} came in and the workers finished {done}.");
    let without_new = (due * 60)
        .checked_div(done)
        .map(|seconds| human::duration(Duration::from_secs(seconds)));
    let trend = if sent > done { "grows" } else { "does not shrink" };
    Some(match (needs, without_new) {
        (Some(needs), _) => format!("{rates} At that pace it is gone in {}.", human::duration(needs)),
        (None, Some(time)) => format!("{rates} It {trend}, and would need {time} even without new messages."),
        (None, None) => format!("{rates} It {trend}, because no worker finishes a message."),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backlog_is_a_problem_if_it_is_old_or_does_not_clear_soon() {
        let outlook = |age, due, sent, done| outlook(Duration::from_secs(age), due, sent, done).unwrap_or_default();
        assert!(outlook(90, 389, 0, 3).contains("gone in 2 h"));
        assert!(outlook(90, 100, 30, 20).contains("grows, and would need 5 m"));
        assert!(outlook(90, 1, 0, 0).contains("does not shrink, because no worker"));
        assert!(outlook(300, 10, 0, 600).contains("gone in 1.0 s"), "it is old");
        assert_eq!([outlook(59, 9_000, 900, 1), outlook(90, 100, 0, 50)], ["", ""]);
    }
}
