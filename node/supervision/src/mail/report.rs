//! Provides read-only reports about mailboxes, messages and dead letters.

mod errors;
mod flows;
mod keys;
mod status;

use pando_protocol::fixed_texts::{FINISHED_MESSAGE, UNKNOWN_MESSAGE};
use pando_protocol::ids::{NodeName, Path};
use pando_protocol::keyed::Marks;
use pando_protocol::mail::{
    AttemptEnd, AttemptRow, DeadLetterRow, Headers, Letters, MailboxRow, MessageFilter, MessageRow, MessageState,
    Payload, Shown, WorkerRow,
};
use pando_protocol::message::Asked;
use pando_protocol::rejection::Rejection;
use pando_protocol::schedule::ScheduleRow;

pub use self::errors::last_errors;
pub use self::keys::{key, keys};
pub use self::status::status;
use super::cron::NO_ROOM;
use super::dead_letters::select;
use super::delivery::too_old_node;
use super::ids::not_found;
use super::last_attempts::awaits_ready_run;
use super::order::LetterOrder;
use super::overfull::is_paused_for_room;
use super::sending::any_mailbox;
use super::{Attempt, Chore, Content, DeadLetter, Mailbox, Message, Payer, Slowed, State, Worker};
use crate::state::cluster::{Cluster, Member};
use crate::state::schedules::{NextTime, Schedule};
use crate::state::text::{first_few, time_span};

/// The most dead letters, messages or keys in one answer.
pub const LETTERS_SHOWN: usize = 1_000;
/// A list in an answer to a client ends once it has this many bytes. The last entry may exceed the limit, but even then
/// the answer is far smaller than the largest network frame.
const LETTERS_BYTES: usize = 1 << 20;
/// The estimated bytes that a dead letter, an attempt or a key takes in an answer, apart from its texts.
const ROW_OVERHEAD: usize = 256;
/// The number of bytes of each payload that a list shows if whole messages were not requested.
const PREVIEW_BYTES: usize = 256;

/// The mailboxes at and below `from`, or all mailboxes, ordered by path. Fails if `from` is not a supervisor and has no
/// mailbox at or below it.
pub fn mailboxes(cluster: &Cluster, from: Option<&Path>) -> Result<Vec<MailboxRow>, Rejection> {
    let is_meant = |path: &Path| from.is_none_or(|from| path.is_within(from));
    let rows: Vec<_> = cluster
        .mail
        .iter()
        .filter(|(path, _)| is_meant(path))
        .map(|(path, _)| path)
        .collect();
    if let Some(from) = from.filter(|from| rows.is_empty() && cluster.supervisor(from).is_none()) {
        any_mailbox(cluster, from)?;
    }
    Ok(rows
        .into_iter()
        .filter_map(|path| Some(row(cluster, path, cluster.mailbox(path)?)))
        .collect())
}

fn row(cluster: &Cluster, path: &Path, mailbox: &Mailbox) -> MailboxRow {
    let now = cluster.head.now;
    let millis = |age: std::time::Duration| u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
    let oldest = mailbox
        .messages
        .values()
        .find(|message| !matches!(message.state, State::Held(_)));
    MailboxRow {
        path: path.clone(),
        enqueued: mailbox.counters.enqueued,
        done: mailbox.counters.done,
        dead: mailbox.dead.len() as u64,
        waiting: mailbox.waiting(),
        in_flight: mailbox.in_flight(),
        purged: mailbox.counters.purged,
        delayed: mailbox.queues.delayed.len() as u64,
        undecided: mailbox.queues.undecided.len() as u64,
        suspects: (mailbox.queues.suspects.len()
            + mailbox.queues.culprits.len()
            + mailbox.queues.risky.len()
            + mailbox.queues.last_attempts.len()) as u64,
        charged: mailbox.counters.charged,
        redelivered: mailbox.counters.redelivered,
        ids_forgotten: mailbox.counters.ids_forgotten,
        bytes: mailbox.bytes,
        max_messages: u64::from(mailbox.spec.max_messages),
        max_bytes: mailbox.spec.max_bytes,
        oldest_ms: oldest.map(|message| millis(now.saturating_sub(message.content.at))),
        enqueued_per_minute: u64::from(mailbox.enqueue_rate.per_minute(now)),
        done_per_minute: u64::from(mailbox.done_rate.per_minute(now)),
        paused: mailbox.paused,
        closed: mailbox.closed.is_some(),
        blocked: blocked(cluster, path, mailbox),
        workers: workers(cluster, path, mailbox),
        scheduled: mailbox.scheduled.count(),
        schedules: cluster
            .timetable
            .of(path)
            .map(|(_, schedule)| schedule_row(path, schedule))
            .collect(),
        tenants: flows::largest_tenants(cluster, path, mailbox),
        tenant_count: if mailbox.tenants.has_names() {
            mailbox.tenant_count()
        } else {
            0
        },
        flows: mailbox.flows.load.messages,
    }
}

fn schedule_row(mailbox: &Path, schedule: &Schedule) -> ScheduleRow {
    let Schedule {
        spec,
        position,
        last,
        lacks_room,
        ..
    } = schedule;
    let (next, problem) = match &position.next {
        NextTime::Unplanned => (None, None),
        NextTime::At(next) => (
            Some(*next),
            lacks_room.then(|| format!("the last time was skipped, because {NO_ROOM}")),
        ),
        NextTime::Failed(why) => (None, Some(why.clone())),
    };
    ScheduleRow {
        mailbox: mailbox.clone(),
        cron: spec.cron.to_string(),
        zone: spec.zone.to_string(),
        payload: spec.payload[..spec.payload.floor_char_boundary(PREVIEW_BYTES)].into(),
        missed: spec.missed,
        next,
        last: last.map(|(time, _)| time),
        problem,
    }
}

/// Explains to a user why the mailbox delivers nothing, or only slowly. Returns `None` if nothing holds it up.
fn blocked(cluster: &Cluster, path: &Path, mailbox: &Mailbox) -> Option<String> {
    let left: u64 = mailbox
        .chores
        .values()
        .map(|progress| progress.upto - progress.after)
        .sum();
    if mailbox.chores.contains_key(&Chore::DeleteStates) {
        return Some(format!(
            "the state of its keys is being deleted: {} are left",
            mailbox.keys.state_count()
        ));
    }
    if left > 0 {
        let left = left.min((mailbox.messages.len() + mailbox.dead.len()) as u64 + mailbox.scheduled.count());
        return Some(format!(
            "what is in it is purged, set aside or looked at again: at most {left} are left"
        ));
    }
    if mailbox.waiting() == 0 || mailbox.closed.is_some() {
        return None;
    }
    if mailbox.paused {
        return Some(format!(
            "an operator paused it: `pando mailbox resume {path}` lets it flow"
        ));
    }
    let is_all_paused = mailbox.tenants.has_paused() && mailbox.due_count() == 0;
    if is_paused_for_room(cluster, path) || (is_all_paused && !mailbox.overfull_targets.is_empty()) {
        let targets = first_few(&mailbox.overfull_targets);
        return Some(format!(
            "its results have filled {targets} beyond twice a limit: it goes on when there is room; if nothing drains \
             there, raise the limit, purge messages or delete state"
        ));
    }
    let mut old_nodes = mailbox
        .workers
        .values()
        .filter_map(|worker| too_old_node(cluster, worker));
    if mailbox.keys.line_count() > 0
        && let Some(node) = old_nodes.next()
    {
        return Some(format!(
            "it has messages with keys, but a worker runs on {node}, which is too old: upgrade or drain it"
        ));
    }
    if mailbox.messages.len() as u64 == mailbox.keys.behind {
        return Some(format!(
            "dead letters block the keys of all waiting messages: redrive or purge them, see `pando dead-letters ls {path}`"
        ));
    }
    let ready = mailbox
        .workers
        .values()
        .filter(|worker| worker.run.as_ref().is_some_and(|run| !run.stopping))
        .count();
    let is_recalled = |worker: &Path| cluster.recall_of(worker).is_some();
    if ready == 0 && (cluster.has_finishing(path) || mailbox.workers.keys().any(is_recalled)) {
        // The worker is busy, as it would be without its planned stop.
        return None;
    }
    if ready == 0 && mailbox.spec.sleep.is_some() && cluster.rests_in_sleep(path) {
        return only_delays(cluster, path, mailbox);
    }
    if ready == 0 {
        let why = cluster
            .supervisor(path)
            .map_or("its worker is not ready", |_| "none of its workers is ready");
        return Some(format!("{why}: `pando explain {path}` says why"));
    }
    let queues = &mailbox.queues;
    let not_due = queues.delayed.len() as u64 + mailbox.keys.behind;
    let are_all_last = mailbox.waiting() == queues.last_attempts.len() as u64 + not_due;
    if are_all_last && awaits_ready_run(cluster, path, mailbox) {
        return Some(format!(
            "the last attempt after a crash or hang waits for a worker that gets ready or succeeds: \
             `pando explain {path}` says why one is not ready"
        ));
    }
    let sick: Vec<_> = mailbox
        .workers
        .iter()
        .filter(|(_, worker)| worker.slowed() != Slowed::Nothing && worker.is_ready())
        .collect();
    if sick.len() == ready {
        let who = first_few(sick.iter().map(|(path, _)| path));
        let crashed = mailbox.first_last_attempt().filter(|_| are_all_last);
        let next = crashed.map_or(mailbox.next_last_attempt, |(_, number)| mailbox.next_ration(number));
        let next = match next.checked_sub(cluster.head.now) {
            Some(rest) => format!("; the next last attempt of a message is in {}", time_span(rest)),
            None => String::new(),
        };
        let what = if sick.iter().any(|(_, worker)| worker.slowed() == Slowed::Retries) {
            "failed messages are retried"
        } else {
            "messages are tried"
        };
        return Some(format!(
            "{who} failed or crashed on one message after the other: {what} slowly until one succeeds{next}"
        ));
    }
    only_delays(cluster, path, mailbox)
}

/// Says so if the delays of its messages are all that keeps a mailbox from delivering.
fn only_delays(cluster: &Cluster, path: &Path, mailbox: &Mailbox) -> Option<String> {
    if mailbox.in_flight() > 0 {
        return None;
    }
    let (until, _) = mailbox.queues.delayed.get_min()?;
    if mailbox.waiting() != mailbox.queues.delayed.len() as u64 + mailbox.keys.behind {
        return None;
    }
    let next = time_span(until.saturating_sub(cluster.head.now));
    Some(format!(
        "all that wait are in a delay; the next is due in {next}, or now with `pando mailbox retry {path}`"
    ))
}

/// One status entry for each worker of a mailbox, including workers that were removed from the tree but that the
/// mailbox still lists.
fn workers(cluster: &Cluster, path: &Path, mailbox: &Mailbox) -> Vec<WorkerRow> {
    let below = cluster
        .walk(path)
        .into_iter()
        .filter(|path| cluster.process(path).is_some());
    let mut paths: Vec<Path> = below.collect();
    paths.extend(
        mailbox
            .workers
            .keys()
            .filter(|path| cluster.process(path).is_none())
            .cloned(),
    );
    let nobody = Worker::default();
    let rows = paths.into_iter().map(|path| {
        let worker = mailbox.workers.get(&path).map_or(&nobody, AsRef::as_ref);
        WorkerRow {
            node: worker.run.as_ref().map(|run| run.node.clone()),
            incarnation: worker.run.as_ref().map(|run| run.incarnation),
            in_flight: worker.held(),
            prefetch: mailbox
                .credit(worker)
                .max((worker.run.is_some() || cluster.is_asleep(&path)).into()),
            done: worker.done,
            streak: u32::try_from(worker.different()).unwrap_or(u32::MAX),
            // A sleeping worker gets no chance to recover, so it would be a problem for ever.
            sick: worker.is_sick() && !cluster.member(&path).is_some_and(Member::is_asleep),
            path,
        }
    });
    rows.collect()
}

/// The page of a list of messages or dead letters that a client asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Page {
    /// The page begins after the message with this number.
    pub after: u64,
    /// The most rows on the page.
    pub limit: u32,
    /// Whether the rows include headers, whole payloads and standard error.
    pub whole: bool,
}

/// A page of the dead letters that match `letters`, and the total number of matches.
///
/// With a filter, the total is exact only on the first page, because counting visits every dead letter. Later pages
/// give the number of all dead letters as an upper bound. So a client should read until it has the total or gets an
/// empty page.
pub fn dead_letters(
    cluster: &Cluster,
    of: &Path,
    letters: &Letters,
    page: Page,
) -> Result<(Vec<DeadLetterRow>, u64), Rejection> {
    let Page { after, limit, whole } = page;
    let mailbox = any_mailbox(cluster, of)?;
    let letters = &with_exact_ids(mailbox, letters);
    let meant = |after| select(mailbox, letters, after, cluster.head.now);
    let limit = usize::try_from(limit).unwrap_or(LETTERS_SHOWN).min(LETTERS_SHOWN);
    let mut rows = Vec::new();
    let mut bytes = 0;
    let mut order = LetterOrder::new(cluster, mailbox);
    for number in meant(after).take(limit) {
        if bytes >= LETTERS_BYTES {
            break;
        }
        let Some(found) = mailbox.dead.get(&number) else {
            continue;
        };
        let row = letter(of, mailbox, number, found, whole, &mut order);
        bytes += size(&row);
        rows.push(row);
    }
    let is_counted = !letters.ids.is_empty() || (after == 0 && *letters != Letters::default());
    let total = if is_counted {
        meant(0).count()
    } else {
        mailbox.dead.len()
    };
    Ok((rows, total as u64))
}

/// Replaces each id of a filter with the number that it stands for, so that `7` also selects `#7`.
fn with_exact_ids(mailbox: &Mailbox, letters: &Letters) -> Letters {
    let exact = |id: &String| {
        mailbox
            .find(id)
            .map_or_else(|| id.clone(), |number| format!("#{number}"))
    };
    Letters {
        ids: letters.ids.iter().map(exact).collect(),
        ..letters.clone()
    }
}

/// The approximate number of bytes that a dead letter takes in an answer.
fn size(row: &DeadLetterRow) -> usize {
    let headers: usize = row.headers.iter().map(|(name, value)| name.len() + value.len()).sum();
    let attempts = row
        .attempts
        .iter()
        .map(|attempt| attempt.why.len() + attempt.stderr.len() + ROW_OVERHEAD);
    let payload = row.payload.len() + row.payload_base64.as_ref().map_or(0, String::len);
    payload + headers + row.why.len() + attempts.sum::<usize>() + ROW_OVERHEAD
}

/// One dead letter with its payload. If the id belongs to no dead letter, the rejection says where the message is.
pub fn dead_letter(cluster: &Cluster, of: &Path, id: &str) -> Result<DeadLetterRow, Rejection> {
    let mailbox = any_mailbox(cluster, of)?;
    let found = mailbox.find(id).and_then(|number| {
        Some(letter(
            of,
            mailbox,
            number,
            mailbox.dead.get(&number)?,
            true,
            &mut LetterOrder::new(cluster, mailbox),
        ))
    });
    found.ok_or_else(|| not_found(of, mailbox, id, "it is no dead letter"))
}

/// A page of the messages that wait or are in flight, in the order in which they were sent.
pub fn messages(cluster: &Cluster, of: &Path, page: Page) -> Result<Vec<MessageRow>, Rejection> {
    matching_messages(cluster, of, &MessageFilter::default(), page)
}

/// A page of those messages that match a filter.
pub fn matching_messages(
    cluster: &Cluster,
    of: &Path,
    filter: &MessageFilter,
    page: Page,
) -> Result<Vec<MessageRow>, Rejection> {
    let rest = any_mailbox(cluster, of)?.messages.range(page.after.saturating_add(1)..);
    let rest = rest.filter(|(_, message)| message.matches(filter));
    let rows = rest.map(|(number, message)| (message.weight(), message_row(of, number, message, page.whole)));
    Ok(first_rows(rows, page))
}

/// A page of the scheduled messages, in the order in which they are due. It begins after the message that has the time
/// `due` and the number `page.after`.
pub fn scheduled(cluster: &Cluster, of: &Path, due: u64, page: Page) -> Result<Vec<MessageRow>, Rejection> {
    let scheduled = &any_mailbox(cluster, of)?.scheduled;
    let rows = scheduled
        .by_time
        .range((due, page.after.saturating_add(1))..)
        .map(|(_, number)| {
            let one = &scheduled.messages[number];
            (one.1.weight(), scheduled_row(of, *number, one, page.whole))
        });
    Ok(first_rows(rows, page))
}

/// Takes as many entries of a message list as fit into one page, by count and by bytes. Each entry comes with the size
/// of its message in bytes.
fn first_rows(rows: impl Iterator<Item = (u64, MessageRow)>, page: Page) -> Vec<MessageRow> {
    let mut bytes = 0;
    let fitting = rows
        .take(LETTERS_SHOWN.min(page.limit as usize))
        .take_while(|(weight, row)| {
            let has_room = bytes < LETTERS_BYTES as u64;
            bytes += row.mailbox.as_str().len() as u64 + if page.whole { *weight } else { 0 };
            has_room
        });
    fitting.map(|(_, row)| row).collect()
}

fn scheduled_row(of: &Path, number: u64, (due, content): &(u64, Content), whole: bool) -> MessageRow {
    let message = Message {
        content: content.clone(),
        failure_record: None,
        state: State::Fresh,
    };
    let headers = marked_headers(content, whole, None, Some(*due));
    MessageRow {
        state: MessageState::Delayed,
        due: Some(*due),
        headers,
        ..message_row(of, number, &message, whole)
    }
}

/// One message that is scheduled, waits or is in flight.
pub fn message(cluster: &Cluster, of: &Path, id: &str) -> Result<MessageRow, Rejection> {
    let mailbox = any_mailbox(cluster, of)?;
    let found = mailbox.find(id).and_then(|number| match mailbox.messages.get(number) {
        Some(message) => Some(message_row(of, number, message, true)),
        None => Some(scheduled_row(
            of,
            number,
            mailbox.scheduled.messages.get(&number)?,
            true,
        )),
    });
    found.ok_or_else(|| why_not_open(of, mailbox, id))
}

/// The refusal for a message that has ended or is unknown.
fn why_not_open(of: &Path, mailbox: &Mailbox, id: &str) -> Rejection {
    let is_kept = |number: &u64| mailbox.results.all().contains_key(number);
    let own_id = id.into();
    let has_result = mailbox
        .results
        .with_id(&own_id)
        .chain(mailbox.number_of(id))
        .any(|number| is_kept(&number));
    let is_dead = mailbox
        .find(id)
        .is_some_and(|number| mailbox.dead.contains_key(&number));
    let why = match mailbox.ids.get(id) {
        // The id is still remembered, but its message is gone and is not a dead letter. So the message is done, because
        // a purge would have forgotten the id.
        Some(number) if is_kept(number) => {
            format!("{FINISHED_MESSAGE} {id:?}: it is done, and `pando message status` shows its result")
        }
        Some(_) if !is_dead => format!("{FINISHED_MESSAGE} {id:?}: it is done, and its content is not kept"),
        // The start of this text decides the status code of HTTP.
        None if has_result && mailbox.find(id).is_none() => {
            format!(
                "{UNKNOWN_MESSAGE} {id:?} that is still open: it has ended, and `pando message status` shows its result"
            )
        }
        None if has_result && !is_dead => {
            format!("has only the result of message {id:?}, which has ended: `pando message status` shows it")
        }
        Some(_) | None => return not_found(of, mailbox, id, "it cannot be shown"),
    };
    Rejection::WrongState { path: of.clone(), why }
}

fn message_row(of: &Path, number: u64, message: &Message, whole: bool) -> MessageRow {
    let Message {
        content,
        failure_record,
        state,
    } = message;
    let start = String::from_utf8_lossy(&content.payload.bytes()[..content.payload.len().min(PREVIEW_BYTES)]);
    let (payload, payload_base64) = if whole { payload(content) } else { (start.into(), None) };
    let short = |last: &Attempt| AttemptRow {
        why: last.error_line().into(),
        ..attempt_row(last, false)
    };
    let attempts = match failure_record {
        Some(record) if whole => record
            .attempts
            .iter()
            .map(|attempt| attempt_row(attempt, true))
            .collect(),
        Some(record) => record.last_failure().map(short).into_iter().collect(),
        None => Vec::new(),
    };
    MessageRow {
        id: content.shown_id(number),
        number,
        mailbox: of.clone(),
        state: match state {
            State::Held(_) => MessageState::InFlight,
            State::Delayed(_) => MessageState::Delayed,
            State::Fresh
            | State::Again
            | State::Risky
            | State::Suspect
            | State::Culprit
            | State::LastAttempt
            | State::Yielding(_)
            | State::Undecided
            | State::Behind(_) => MessageState::Waiting,
        },
        life: message.life(),
        charged: message.charged(),
        enqueued: content.wall,
        headers: marked_headers(content, whole, None, Some(content.wall)),
        payload,
        payload_base64,
        bytes: content.payload.len() as u64,
        attempts,
        attempts_left_out: failure_record
            .as_ref()
            .map_or(0, |failure_record| failure_record.left_out),
        due: None,
    }
}

/// The headers to show for a message. The key, the tenant, `state` and the expiry time are always added as headers, and the
/// sender's own headers only if `whole` is set. The expiry time is computed from `enqueued`.
fn marked_headers(content: &Content, whole: bool, state: Option<Payload>, enqueued: Option<u64>) -> Headers {
    let label = content.label();
    let mut headers = if whole { label.headers.clone() } else { Headers::new() };
    let marks = Marks {
        key: label.key.as_deref().map(Into::into),
        state,
        tenant: label.tenant.as_deref().map(Into::into),
        expires: enqueued.and_then(|enqueued| expiry(content, enqueued)),
    };
    marks.put_into(&mut headers);
    headers
}

/// The wall-clock time at which a message expires if it is enqueued at the time `enqueued`.
fn expiry(content: &Content, enqueued: u64) -> Option<u64> {
    let time = content.label().expires?;
    Some(enqueued.saturating_add(time.as_millis() as u64))
}

/// Encodes a payload for a report: `(text, None)` if it is text, and `("", Some(base64))` if it is binary.
fn payload(content: &Content) -> (String, Option<String>) {
    match content.payload.shown() {
        Shown::Text(text) => (text, None),
        Shown::Base64(text) => (String::new(), Some(text)),
    }
}

/// The progress or the reply of a message, for the sender `by` that waits for it. If `by` did not send the message, the
/// answer is `Asked::Unknown`. Message numbers are easy to guess, so anyone could otherwise read the replies of others.
pub fn asked(cluster: &Cluster, of: &Path, number: u64, by: &NodeName) -> Result<Asked, Rejection> {
    let mailbox = any_mailbox(cluster, of)?;
    if let Some(message) = mailbox.messages.get(number)
        && !message.is_cancelled()
    {
        if message.content.label().asks.as_ref() != Some(by) {
            return Ok(Asked::Unknown);
        }
        // Leave out the deliveries that a worker gave back. They are not failed attempts, because the worker was
        // stopped or moved, or did not start the message.
        let attempts = message
            .failure_record
            .iter()
            .flat_map(|failure_record| &failure_record.attempts);
        let tries: Vec<_> = attempts.filter(|attempt| attempt.how != AttemptEnd::Returned).collect();
        let ended = tries.len();
        let last = tries.last().map(|last| format!("{}: {}", last.worker, last.why));
        let last = last.or_else(|| error_ahead(mailbox, message));
        return Ok(Asked::Open {
            attempts: u32::try_from(ended).unwrap_or(u32::MAX).max(message.charged()),
            last,
        });
    }
    // Take the newest reply. A message has several if it became a dead letter, and was then redriven and handled.
    let kept = mailbox
        .replied
        .get(&number)
        .and_then(|at| mailbox.replies.get(&(*at, number)));
    Ok(match kept.filter(|kept| kept.to == *by).map(|kept| &kept.reply) {
        Some(Ok(reply)) => Asked::Done { reply: reply.clone() },
        Some(Err(why)) => Asked::Dead { why: why.clone() },
        None => Asked::Unknown,
    })
}

fn letter(
    of: &Path,
    mailbox: &Mailbox,
    number: u64,
    letter: &DeadLetter,
    whole: bool,
    order: &mut LetterOrder<'_>,
) -> DeadLetterRow {
    let DeadLetter {
        content,
        failure_record,
        kind,
        why,
        at: _,
        wall,
        state,
        holds_key: _,
    } = letter;
    let (payload, payload_base64) = if whole { payload(content) } else { Default::default() };
    let state = if whole { state.clone() } else { None };
    DeadLetterRow {
        id: content.shown_id(number),
        number,
        mailbox: of.clone(),
        life: failure_record.life,
        cause: *kind,
        why: match mailbox.owes_notices_to() {
            Some(target) if mailbox.owed_notices.contains(&number) => {
                format!("{why}; its notice waits until {target} exists and has room")
            }
            Some(_) | None => why.clone(),
        },
        died: *wall,
        enqueued: content.wall,
        headers: marked_headers(content, whole, state, Some(content.wall)),
        payload,
        payload_base64,
        bytes: content.payload.len() as u64,
        attempts: failure_record
            .attempts
            .iter()
            .map(|attempt| attempt_row(attempt, whole))
            .collect(),
        attempts_left_out: failure_record.left_out,
        out_of_order: order.is_out_of_order(number),
    }
}

fn attempt_row(attempt: &Attempt, whole: bool) -> AttemptRow {
    let Attempt {
        life,
        worker,
        node,
        incarnation,
        began,
        ended,
        how,
        class,
        why,
        stderr,
        payer,
    } = attempt;
    AttemptRow {
        life: *life,
        worker: worker.clone(),
        node: node.clone(),
        incarnation: *incarnation,
        began: *began,
        ended: *ended,
        how: *how,
        class: *class,
        why: why.clone(),
        stderr: if whole { stderr.clone() } else { String::new() },
        charged: *payer == Payer::Message,
        payer: payer.in_words().to_owned(),
    }
}

impl Payer {
    /// Describes the payer for users.
    fn in_words(self) -> &'static str {
        match self {
            Self::Message => "the message",
            Self::Undecided => "the message, unless the fault turns out to lie with the worker",
            Self::OneOfSeveral => "nobody: the crash may have come from another message",
            Self::Worker => "the restart budget of the worker",
            Self::Replaced => {
                "nobody: the worker was taken for sick, or was replaced before it succeeded with anything"
            }
            Self::NodeLoss => "nobody: losses of nodes are counted for themselves",
            Self::Nobody => "nobody",
        }
    }
}

/// Describes the failing message that holds up this message's key.
fn error_ahead(mailbox: &Mailbox, message: &Message) -> Option<String> {
    let number = mailbox.keys.line(message.content.key()?)?.first;
    let first = mailbox.messages.get(number)?;
    let error = first.failure_record.as_ref()?.last_failure()?.error_line();
    Some(format!(
        "the message {} of its key comes first, and has failed: {error}",
        first.content.shown_id(number)
    ))
}
