//! Finds what is wrong with a mailbox.

use pando_node_telemetry::trends::{Metric, SLOT_MS};
use pando_protocol::human;
use pando_protocol::ids::Path;
use pando_protocol::mail::MailboxRow;

use super::ClusterProblem;
use crate::web::action::PageAction;
use crate::web::address::PageAddress;
use crate::web::backlog;
use crate::web::letter_errors::error_of;
use crate::web::survey::StateSurvey;
use crate::web::widgets::{PageTone, counted, excerpt, number, size};

pub fn of_mailbox(survey: &StateSurvey, row: &MailboxRow) -> Vec<ClusterProblem> {
    let cluster = &survey.cluster;
    let (path, mut found) = (&row.path, Vec::new());
    let problem = |tone, label, what: &str| {
        ClusterProblem::new(tone, label, format!("{path} {what}"), PageAddress::at("mailbox", path))
    };
    let stored = row.scheduled + row.waiting + row.in_flight + row.dead;
    if !row.closed && (stored * 10 >= row.max_messages * 9 || row.bytes * 10 >= row.max_bytes * 9) {
        let (messages, bytes) = (number(row.max_messages), size(row.max_bytes));
        found.push(
            problem(PageTone::Bad, "full", "is running out of room for messages")
                .fact(
                    "Why",
                    format!("It holds {} of {messages} messages and {} of {bytes}.", number(stored), size(row.bytes)),
                )
                .fact("To do", "Add workers, purge dead letters, or raise the limits in the spec."),
        );
    }
    let waiting = counted(row.waiting, "waiting message", "waiting messages");
    let mailbox = cluster.mailbox(path);
    let overfull: Vec<&str> = mailbox.iter().flat_map(|mailbox| &mailbox.overfull_targets).map(Path::as_str).collect();
    if row.paused {
        found.push(
            problem(PageTone::Quiet, "paused", &format!("is paused with {waiting}"))
                .helped_by(PageAction::Resume(path.clone())),
        );
    } else if !overfull.is_empty() {
        found.push(
            problem(PageTone::Warning, "blocked", "is paused until there is room for its results")
                .fact("Why", format!("Its follow-ups or its state have overfilled {}.", overfull.join(", ")))
                .fact(
                    "To do",
                    "If nothing drains there, raise the limits in the spec, purge messages or delete state.",
                ),
        );
    } else if let Some(why) = blockage(row) {
        let since = row.oldest_ms.map(|age| human::now().saturating_sub(age));
        found.push(
            problem(PageTone::Warning, "blocked", &format!("cannot deliver {waiting}")).fact("Why", why).since(since),
        );
    } else if let Some(backlog) = backlog::find(cluster, row) {
        found.push(
            problem(PageTone::Warning, "backlog", "has a backlog")
                .fact("Why", backlog.size)
                .fact("Outlook", backlog.outlook)
                .fact("To do", "Add workers, or find out why they are slow.")
                .since(Some(backlog.since.min(last_empty(survey, path).unwrap_or(u64::MAX)))),
        );
    }
    if let held @ 1.. = mailbox.map_or(0, |mailbox| mailbox.key_summary().held) {
        found.push(
            problem(PageTone::Warning, "held keys", &format!("has {}", counted(held, "held key", "held keys")))
                .fact("Why", "A message has failed for good, and the later messages of its key wait.")
                .fact("To do", "Redrive or purge the dead letter of each held key."),
        );
    }
    if let Some((_, newest)) = mailbox.and_then(|mailbox| mailbox.dead.get_max()) {
        let action = if row.closed { PageAction::PurgeDead } else { PageAction::Redrive };
        found.push(
            problem(
                PageTone::Warning,
                "dead letters",
                &format!("has {}", counted(row.dead, "dead letter", "dead letters")),
            )
            .fact("Example", excerpt(error_of(newest)))
            .since(mailbox.and_then(|mailbox| mailbox.dead.get_min()).map(|(_, oldest)| oldest.wall))
            .helped_by(action(path.clone())),
        );
    }
    found
}

/// When a sample of the last hour has last found no waiting message.
fn last_empty(survey: &StateSurvey, path: &Path) -> Option<u64> {
    let record = survey.trends.read();
    let waiting = record.sum(record.last_slot(), Metric::Waiting, |own, _| own == Some(path));
    let age = waiting.iter().rev().position(|count| *count == Some(0))? as u64;
    Some((record.last_slot() + 1 - age) * SLOT_MS)
}

/// Why a mailbox delivers nothing. A retry delay alone is no problem.
pub fn blockage(row: &MailboxRow) -> Option<&String> {
    row.blocked
        .as_ref()
        .filter(|_| row.delayed < row.waiting || row.workers.iter().all(|worker| worker.sick || worker.node.is_none()))
}
