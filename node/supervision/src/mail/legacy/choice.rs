//! Before version 7: chooses the next message and its worker, and the queue in which a message waits.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pando_protocol::ids::{NodeName, Path};

use crate::instrumentation::count_visit;
use crate::mail::choice::{Choice, Company, another, has_enough, is_stuck};
use crate::mail::{FailureRecord, Mailbox, Message, Queues, State, Worker};

/// Chooses the next delivery, if any is possible. `elsewhere` lists the nodes on which another mailbox is testing
/// whether one of its messages kills nodes.
pub(in crate::mail) fn choose(mailbox: &Mailbox, elsewhere: &BTreeSet<NodeName>, now: Duration) -> Option<Choice> {
    let mut closed = Closed {
        nodes: mailbox.risky.values().collect(),
        worker: None,
    };
    match trial(mailbox, &closed, elsewhere, now) {
        Some(Trial::Now(choice)) => return Some(choice),
        Some(Trial::OnceEmpty(node)) => _ = closed.nodes.insert(node),
        None => {}
    }
    if let Some(choice) = for_crashing_worker(mailbox, &closed) {
        return Some(choice);
    }
    let (suspect, reserved) = alone(mailbox, &closed, now);
    if suspect.is_some() {
        return suspect;
    }
    closed.worker = reserved;
    for_failing_worker(mailbox, &closed).or_else(|| usual(mailbox, &closed, now))
}

/// Chooses a message for a worker that is sick because it reported failure after failure. Such a worker pauses between
/// messages, and gets none until the pause is over.
fn for_failing_worker(mailbox: &Mailbox, closed: &Closed<'_>) -> Option<Choice> {
    mailbox.failing.iter().find_map(|path| {
        let worker = &mailbox.workers[path];
        // A worker that has crashed since its last success gets work only while a message waits that no worker has tried.
        let has_choice = worker.streak.is_empty() || !mailbox.queues.fresh.is_empty();
        let is_able = has_choice && mailbox.is_free(worker) && !closed.has(path, worker);
        if !is_able {
            return None;
        }
        let number = mailbox.next_to_try(worker.failing()?)?;
        Some(Choice::one(number, path.clone(), Company::Any))
    })
}

/// The nodes and the worker that get no messages for now.
struct Closed<'m> {
    /// The nodes on which a message that may kill nodes runs alone, or will once the node holds no other.
    nodes: BTreeSet<&'m NodeName>,
    /// A worker that must finish its messages, so that it can then retry alone a message that may have caused a crash.
    worker: Option<Path>,
}

impl Closed<'_> {
    fn has(&self, path: &Path, worker: &Worker) -> bool {
        self.worker.as_ref() == Some(path) || worker.run.as_ref().is_some_and(|run| self.nodes.contains(&run.node))
    }
}

/// The workers that can take one more message, ordered by how many they hold, fewest first.
///
/// A sick worker normally gets only untried messages, and is left out here. It is included if no untried message waits
/// and no worker is healthy, because it then needs a retry to show that it has recovered.
fn able<'m>(mailbox: &'m Mailbox, closed: &'m Closed<'_>, now: Duration) -> impl Iterator<Item = &'m Path> {
    let is_last_resort = mailbox.queues.fresh.is_empty() && mailbox.well == 0;
    let is_able = move |path: &&Path| {
        let is_able = |worker: &Worker| {
            (!worker.sick || is_last_resort) && !closed.has(path, worker) && !is_stuck(mailbox, worker, now)
        };
        mailbox.workers.get(*path).is_some_and(|worker| is_able(worker))
    };
    mailbox
        .free
        .iter()
        .map(|(_, path)| path)
        .inspect(|_| count_visit())
        .filter(is_able)
}

/// The workers that may get a message that has failed or is suspected of a crash.
///
/// A worker that has crashed since its last success is left out while another worker is healthy. A further crash would
/// not show whether the worker or the message is at fault. A worker that holds its whole prefetch is left out too,
/// because its node would only buffer the message.
fn able_for_accused<'m>(mailbox: &'m Mailbox, closed: &'m Closed<'_>, now: Duration) -> impl Iterator<Item = &'m Path> {
    let no_other = mailbox.well == 0;
    let would_be_ahead = |path: &Path| {
        mailbox
            .workers
            .get(path)
            .is_some_and(|worker| has_enough(mailbox, worker))
    };
    let is_able = move |path: &&Path| (no_other || !mailbox.streaks.contains(*path)) && !would_be_ahead(path);
    able(mailbox, closed, now).filter(is_able)
}

/// The next step for a message that is suspected of node losses.
enum Trial<'m> {
    Now(Choice),
    /// This node gets no new messages until it holds none. The suspected message can then run there alone.
    OnceEmpty(&'m NodeName),
}

/// Chooses a node on which a message that may have killed nodes can run alone, without other messages of this mailbox.
/// While other messages wait, only one such test runs at a time, so that the other nodes can handle them. Otherwise
/// each node may run one.
fn trial<'m>(
    mailbox: &'m Mailbox,
    closed: &Closed<'_>,
    elsewhere: &BTreeSet<NodeName>,
    now: Duration,
) -> Option<Trial<'m>> {
    let Queues {
        fresh,
        again,
        risky,
        suspects,
        ..
    } = &mailbox.queues;
    let number = risky.first()?;
    let others_wait = !(fresh.is_empty() && again.is_empty() && suspects.is_empty());
    if others_wait && !mailbox.risky.is_empty() {
        return None;
    }
    let mut held: BTreeMap<&NodeName, u64> = BTreeMap::new();
    for worker in mailbox.workers.values() {
        if let Some(run) = &worker.run {
            *held.entry(&run.node).or_default() += worker.held();
        }
    }
    let node_of = |path: &Path| Some(&mailbox.workers.get(path)?.run.as_ref()?.node);
    let is_open = |path: &&Path| node_of(path).is_some_and(|node| !elsewhere.contains(node));
    let candidates: Vec<&Path> = able_for_accused(mailbox, closed, now).filter(is_open).collect();
    let held_beside = |path: &Path| {
        node_of(path)
            .and_then(|node| held.get(node))
            .copied()
            .unwrap_or_default()
    };
    let least = candidates.iter().map(|path| held_beside(path)).min()?;
    let mut best = candidates.into_iter().filter(|path| held_beside(path) == least);
    let first = best.next()?;
    if least > 0 {
        return node_of(first).map(Trial::OnceEmpty);
    }
    let worker = another(mailbox, number, first, best);
    Some(Trial::Now(Choice::one(number, worker, Company::NoneOnNode)))
}

/// Chooses the newest untried message for an idle worker that is sick from crashes.
fn for_crashing_worker(mailbox: &Mailbox, closed: &Closed<'_>) -> Option<Choice> {
    if mailbox.streaks.is_empty() {
        return None;
    }
    let number = mailbox.queues.fresh.last()?;
    let is_sick_and_free = |path: &&Path| {
        let is_it =
            |worker: &Worker| worker.sick && worker.held() == 0 && mailbox.is_free(worker) && !closed.has(path, worker);
        mailbox.workers.get(*path).is_some_and(|worker| is_it(worker))
    };
    let worker = mailbox.streaks.iter().find(is_sick_and_free)?.clone();
    Some(Choice::one(number, worker, Company::Any))
}

/// Chooses an idle worker to retry alone the oldest message that may have caused a crash. If no worker is idle, the
/// second value names the worker that must finish its messages first.
fn alone(mailbox: &Mailbox, closed: &Closed<'_>, now: Duration) -> (Option<Choice>, Option<Path>) {
    let Some(number) = mailbox.queues.suspects.first() else {
        return (None, None);
    };
    let mut candidates = able_for_accused(mailbox, closed, now);
    let Some(first) = candidates.next() else {
        return (None, None);
    };
    let is_empty = |path: &Path| mailbox.workers.get(path).is_some_and(|worker| worker.held() == 0);
    if !is_empty(first) {
        return (None, Some(first.clone()));
    }
    let company = Company::NoneAtWorker;
    let worker = another(mailbox, number, first, candidates.filter(|path| is_empty(path)));
    (Some(Choice::one(number, worker, company)), None)
}

/// Chooses the oldest message. If no worker may take that one now, newer messages overtake it.
fn usual(mailbox: &Mailbox, closed: &Closed<'_>, now: Duration) -> Option<Choice> {
    let first = able(mailbox, closed, now).next()?;
    let fresh = mailbox.queues.fresh.first();
    // A worker that has crashed since its last success gets untried messages before retries. They show better whether
    // the worker itself is at fault.
    let in_doubt = mailbox.streaks.contains(first);
    let is_next = |again: &u64| fresh.is_none_or(|fresh| *again < fresh && !in_doubt);
    if let Some(number) = mailbox.queues.again.first().filter(is_next) {
        let mut candidates = able_for_accused(mailbox, closed, now);
        if let Some(first) = candidates.next() {
            let worker = another(mailbox, number, first, candidates);
            return Some(Choice::one(number, worker, Company::Any));
        }
    }
    let number = fresh?;
    let worker = another(mailbox, number, first, able(mailbox, closed, now).skip(1));
    Some(Choice::one(number, worker, Company::Any))
}

impl Mailbox {
    /// The queue for a message that no worker holds. `after` is the end of its retry delay. A message that was held by
    /// at least `trial_at` lost nodes must run alone on a node.
    pub(in crate::mail) fn legacy_place_of(
        &self,
        number: u64,
        message: &Message,
        after: Option<Duration>,
        trial_at: u32,
    ) -> State {
        let Some(failure_record) = &message.failure_record else {
            return State::Fresh;
        };
        if self.spec.max_attempts.are_spent(self.counted(number, failure_record)) {
            return State::Undecided;
        }
        match after {
            Some(until) => State::Delayed(until),
            None if failure_record.node_losses >= trial_at => State::Risky,
            None if failure_record.accusation.is_some() => State::Suspect,
            None if failure_record.accused || failure_record.life > 1 => State::Again,
            None => State::Fresh,
        }
    }

    /// The number of attempts that count towards a message's `max_attempts`. Crashes whose blame is not decided yet
    /// count too, unless the worker that crashed is now sick.
    pub(super) fn counted(&self, number: u64, failure_record: &FailureRecord) -> u32 {
        if failure_record.undecided == 0 {
            return failure_record.charged;
        }
        let crashes = self
            .crashes_on(number, failure_record.life)
            .filter(|(_, worker, _)| !worker.sick);
        failure_record.charged + crashes.map(|(.., crashes)| crashes).sum::<u32>()
    }

    /// The workers that have crashed on this message since their last success. Each comes with the number of those
    /// crashes whose blame is not decided yet.
    pub(super) fn crashes_on(&self, number: u64, life: u32) -> impl Iterator<Item = (&Path, &Worker, u32)> {
        let workers = self
            .streaks
            .iter()
            .filter_map(|path| Some((path, self.workers.get(path)?.as_ref())));
        workers.filter_map(move |(path, worker)| Some((path, worker, worker.crashes_on(number, life)?)))
    }
}
