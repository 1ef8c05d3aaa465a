//! Finds the one problem of a mailbox and all its workers. The worst finding decides its kind.

use pando_protocol::human::{self, count};
use pando_protocol::mail::{AttemptEnd, MailboxRow, WorkerRow};
use pando_protocol::problem::Severity::{Critical, Warning};
use pando_protocol::problem::{Problem, Severity};
use pando_supervision::EventKind;
use pando_supervision::check::is_held_or_removed;
use pando_supervision::mail::{FailureRecord, Mailbox};
use pando_supervision::report::sleep::backlog_of_rate;

use super::ProblemKind;
use super::backlog;
use super::facts::Facts;
use super::letter_errors::{error_of, error_of_attempt};
use super::mail_troubles::pause_for_room;
use super::pools::TroubledWorkers;

/// A message fails again and again if it has this many failed attempts.
const REPEATED: usize = 3;
/// Only this many of the oldest messages are searched for such failures.
const SEARCHED: usize = 10_000;
/// A mailbox may deliver nothing for this many milliseconds, as it does while its worker restarts.
const HARMLESS_BLOCK_MS: u64 = 30_000;

pub(super) fn of_mailbox(facts: &Facts<'_>, row: &MailboxRow, workers: TroubledWorkers) -> Option<Problem> {
    let mailbox = facts.cluster.mailbox(&row.path)?;
    let is_at_work = !row.paused && !row.closed && !is_held_or_removed(facts.cluster, &row.path);
    let findings = [
        workers.into_problem("workers"),
        is_at_work.then(|| failing(facts, row, mailbox)).flatten(),
        full(facts, row, mailbox),
        stuck(facts, row, mailbox),
        held_keys(row, mailbox),
        dead_letters(row, mailbox),
    ];
    let mut findings: Vec<Problem> = findings.into_iter().flatten().collect();
    findings.sort_by_key(|finding| finding.severity);
    let mut findings = findings.into_iter();
    let mut problem = findings.next()?;
    findings.for_each(|other| problem.cause += &format!("; {}", other.summary()));
    problem.subject = row.path.to_string();
    Some(problem.in_family("mailbox"))
}

/// All mailboxes share one limit, which they may reach before any of their own.
pub(super) fn of_all(facts: &Facts<'_>) -> Option<Problem> {
    let bytes = facts.cluster.head.mail_bytes;
    let capacity = facts.cluster.room_for_mail();
    let title = "All mailboxes together are running out of room".into();
    Some(
        ProblemKind::MailboxFull
            .at("cluster", severity_at(bytes * 100 / capacity)?, title)
            .because(format!(
                "they hold {} of {}",
                human::bytes(bytes),
                human::bytes(capacity)
            ))
            .advising("add workers, purge messages, delete state, or give the voters more memory"),
    )
}

/// How bad it is to have reached this percentage of a limit.
fn severity_at(percent: u64) -> Option<Severity> {
    match percent {
        ..80 => None,
        80..90 => Some(Warning),
        90.. => Some(Critical),
    }
}

fn finding(row: &MailboxRow, kind: ProblemKind, severity: Severity, phrase: &str) -> Problem {
    kind.at(&row.path, severity, format!("{} {phrase}", row.path))
}

fn failing(facts: &Facts<'_>, row: &MailboxRow, mailbox: &Mailbox) -> Option<Problem> {
    let records = mailbox
        .messages
        .values()
        .take(SEARCHED)
        .filter_map(|message| message.failure_record.as_deref());
    let records: Vec<&FailureRecord> = records.collect();
    let is_failure = |how| matches!(how, AttemptEnd::Failed | AttemptEnd::Crashed);
    let failures = |record: &FailureRecord| {
        record
            .attempts
            .iter()
            .filter(|one| one.life == record.life && is_failure(one.how))
            .count()
    };
    let repeated = records
        .iter()
        .filter(|record| failures(record).max(record.charged as usize) >= REPEATED)
        .count();
    let sick = row.workers.iter().find(|worker| worker.sick);
    if repeated == 0 && sick.is_none() {
        return None;
    }
    let dead = mailbox.dead.get_max().map(|(_, letter)| &*letter.failure_record);
    let attempts = records.into_iter().chain(dead).flat_map(|record| &record.attempts);
    let last = attempts
        .filter(|attempt| is_failure(attempt.how))
        .max_by_key(|attempt| attempt.ended);
    let event = sick.and_then(|worker| facts.last_event(EventKind::WorkerSick, worker.path.as_str()));
    let mut problem = match sick {
        Some(_) => finding(
            row,
            ProblemKind::MessagesFailing,
            Critical,
            "fails on one message after the other",
        ),
        None => finding(
            row,
            ProblemKind::MessagesFailing,
            Warning,
            &format!("fails again and again on {}", count(repeated as u64, "message")),
        ),
    };
    if let Some(error) = last.and_then(|attempt| error_of_attempt(attempt)) {
        problem.cause = format!("the last error is: {error}");
    } else if let Some(event) = event {
        problem.cause = event.sentence().into_owned();
    }
    let action = format!(
        "fix the worker or what it depends on; `pando mailbox ls {0} --messages` shows the errors, and \
         `pando restart {0}` renews broken connections",
        row.path
    );
    Some(problem.advising(action).began(event.map(|event| event.wall)))
}

/// Only what takes room from senders counts.
fn full(facts: &Facts<'_>, row: &MailboxRow, mailbox: &Mailbox) -> Option<Problem> {
    let load = mailbox.load_for_senders(facts.cluster, &row.path);
    let stored = load.messages;
    let percent = (stored * 100 / row.max_messages.max(1)).max(load.bytes * 100 / row.max_bytes.max(1));
    if row.closed {
        return None;
    }
    let severity = severity_at(percent)?;
    let state = mailbox.keys.state_bytes;
    let (most, action) = if state * 2 > load.bytes {
        (
            format!(", and {} are the state of keys", human::bytes(state)),
            "delete state with `pando state`",
        )
    } else if row.dead * 2 > stored {
        (
            format!(", and {} are dead letters", row.dead),
            "redrive or purge the dead letters",
        )
    } else {
        (String::new(), "add workers")
    };
    let bytes = human::bytes(load.bytes);
    let max_bytes = human::bytes(row.max_bytes);
    Some(
        finding(
            row,
            ProblemKind::MailboxFull,
            severity,
            "is running out of room for messages",
        )
        .because(format!(
            "it holds {stored} of {} messages and {bytes} of {max_bytes}{most}",
            row.max_messages
        ))
        .advising(format!("{action}, or raise the limits in the spec")),
    )
}

/// Messages that wait too long. A pause by an operator is no problem.
fn stuck(facts: &Facts<'_>, row: &MailboxRow, mailbox: &Mailbox) -> Option<Problem> {
    if row.paused {
        return None;
    }
    if let Some(phrase) = pause_for_room(facts.cluster, &row.path, mailbox) {
        let problem = finding(row, ProblemKind::TargetOverfull, Warning, &phrase);
        return Some(problem.advising("if nothing drains there, raise the limits, purge messages or delete state"));
    }
    if let Some(why) = blockage(row) {
        row.oldest_ms.filter(|age| *age >= HARMLESS_BLOCK_MS)?;
        let problem = finding(
            row,
            ProblemKind::Backlog,
            Warning,
            &format!("cannot deliver {}", count(row.waiting, "waiting message")),
        );
        let action = format!("`pando mailbox {}` shows its workers", row.path);
        return Some(problem.because(why).advising(action));
    }
    let backlog = backlog::find(facts.cluster, row)?;
    let problem = finding(row, ProblemKind::Backlog, Warning, "has a backlog").began(Some(backlog.since));
    if let Some(why) = backlog_of_rate(facts.cluster, &row.path) {
        let problem = problem.because(format!("{} Its {why}", backlog.size));
        return Some(problem.advising("raise mailbox.rate, or send fewer messages"));
    }
    // A retry that has just become due is old, although it has only waited for a worker to wake.
    if mailbox.spec.sleep.is_some() && facts.cluster.rests_in_sleep(&row.path) {
        return None;
    }
    let cause = format!("{} {}", backlog.size, backlog.outlook.trim_end_matches('.'));
    let action = if mailbox.lacks_room {
        "more workers would wake, but no node has room: add slots, or find out why the workers are slow"
    } else {
        "add workers, or find out why they are slow"
    };
    Some(problem.because(cause).advising(action))
}

fn held_keys(row: &MailboxRow, mailbox: &Mailbox) -> Option<Problem> {
    let held = Some(mailbox.key_summary().held).filter(|held| *held > 0)?;
    Some(
        finding(
            row,
            ProblemKind::KeysHeld,
            Warning,
            &format!("has {}", count(held, "blocked key")),
        )
        .because(format!("dead letters block {} of {}", count(held, "key"), row.path))
        .advising(format!(
            "redrive or purge those dead letters; `pando state ls {}` names them",
            row.path
        )),
    )
}

fn dead_letters(row: &MailboxRow, mailbox: &Mailbox) -> Option<Problem> {
    let (_, newest) = mailbox.dead.get_max()?;
    let mut cause = error_of(newest).to_owned();
    // A worker may crash without a word, and its last line then belongs to another message.
    if let Some(last) = newest.failure_record.attempts.last()
        && last.how == AttemptEnd::Crashed
        && last.stderr.contains(&cause)
    {
        cause += &format!(" (its worker's last output before {})", last.error_line());
    }
    let mut action = format!("redrive or purge them; `pando dead-letters ls {}` lists them", row.path);
    if let Some(target) = mailbox.owes_notices_to() {
        let notices = count(mailbox.owed_notices.len() as u64, "notice");
        action = format!("{target} is full or missing, so first let it take {notices}, and only then {action}");
    }
    Some(
        finding(
            row,
            ProblemKind::DeadLetters,
            Warning,
            &format!("has {}", count(row.dead, "dead letter")),
        )
        .because(cause)
        .advising(action)
        .began(mailbox.dead.get_min().map(|(_, oldest)| oldest.wall)),
    )
}

/// Why a mailbox delivers nothing. A retry delay alone is no problem.
pub fn blockage(row: &MailboxRow) -> Option<&String> {
    let cannot_work = |worker: &WorkerRow| worker.sick || (worker.node.is_none() && !worker.is_asleep());
    if row.delayed < row.waiting || row.workers.iter().all(cannot_work) {
        row.blocked.as_ref()
    } else {
        None
    }
}
