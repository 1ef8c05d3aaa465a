//! Chooses the next message to deliver, and the worker that gets it. See `docs/failed-messages.md`.
//!
//! A *culprit* is a message that has crashed a worker alone. A *suspect* is one of several messages that a worker
//! crashed on. Deliveries are chosen in this order: a message that must run alone on a node because it may kill nodes,
//! a message for a sick worker, a batch of suspects, the retry of a culprit, the oldest other message, and a message
//! that a sick worker may get at full speed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pando_protocol::ids::{NodeName, Path};

use super::{Mailbox, Queues, Slowed, Suspicion, Worker, WorkerRun};
use crate::instrumentation::count_visit;

mod slowed;

/// The messages to deliver next, and the worker that gets them.
pub(super) struct Choice {
    pub first: u64,
    pub more: Vec<u64>,
    pub worker: Path,
    pub company: Company,
}

impl Choice {
    pub fn one(first: u64, worker: Path, company: Company) -> Self {
        Self {
            first,
            more: Vec::new(),
            worker,
            company,
        }
    }
}

/// Which other messages may be in flight next to a delivered message.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Company {
    Any,
    /// The worker may hold only this batch of messages, which are retried together to find out which one crashed a
    /// worker.
    Suspects,
    /// The worker may hold no other message.
    NoneAtWorker,
    /// No worker of this mailbox on the same node may hold another message.
    NoneOnNode,
}

/// Chooses the next delivery, if any is possible. `elsewhere` lists the nodes on which another mailbox is testing
/// whether one of its messages kills nodes.
pub(super) fn choose(mailbox: &Mailbox, elsewhere: &BTreeSet<NodeName>, now: Duration) -> Option<Choice> {
    let mut chooser = Chooser {
        mailbox,
        now,
        closed_nodes: mailbox.risky.values().collect(),
        reserved: None,
    };
    chooser
        .trial(elsewhere)
        .or_else(|| chooser.for_sick_worker())
        .or_else(|| chooser.after_pause())
        .or_else(|| chooser.search())
        .or_else(|| chooser.culprit())
        .or_else(|| chooser.usual())
        .or_else(|| chooser.despite_pause())
}

struct Chooser<'m> {
    mailbox: &'m Mailbox,
    now: Duration,
    /// The nodes that get no new messages now, because each is set aside to test whether one message kills nodes. That
    /// message already runs alone there, or will as soon as the node has finished its other messages.
    closed_nodes: BTreeSet<&'m NodeName>,
    /// A worker that gets no new messages, so that it becomes idle and can retry messages that may have caused a crash.
    reserved: Option<&'m Path>,
}

impl<'m> Chooser<'m> {
    /// The workers that can take one more message, ordered by the number of messages that they hold.
    fn free(&self) -> impl Iterator<Item = (&'m Path, &'m Worker)> {
        let mailbox = self.mailbox;
        let workers = mailbox
            .free
            .iter()
            .inspect(|_| count_visit())
            .map(|(_, path)| (path, mailbox.workers[path].as_ref()));
        workers.filter(move |(path, worker)| {
            let is_closed = worker
                .run
                .as_ref()
                .is_some_and(|run| self.closed_nodes.contains(&run.node));
            !is_closed && self.reserved != Some(*path) && !is_stuck(mailbox, worker, self.now)
        })
    }

    /// Whether a worker may get a message that has been tried before.
    fn may_retry(&self, worker: &Worker, number: u64) -> bool {
        let is_last = self.mailbox.is_last_attempt(number);
        // A worker that has failed since its last success may be broken. It gets no retry while untried messages wait,
        // because a failure on those shows better that the worker is at fault. While a healthy worker exists, it also
        // gets no message that one more failure would make a dead letter.
        let must_wait = !self.mailbox.queues.fresh.is_empty() || (is_last && self.mailbox.well > 0);
        let is_held_back = worker.faults.is_some() && must_wait;
        !is_held_back && !self.is_too_early(worker, number)
    }

    fn is_too_early(&self, worker: &Worker, number: u64) -> bool {
        self.now < self.mailbox.next_last_attempt && self.mailbox.is_rationed(worker, number)
    }

    /// Chooses a node on which to test a message that is suspected of killing nodes. The message runs alone there, so
    /// it is to blame if that node is lost too. While other messages wait, only one such test runs at a time, so that
    /// the remaining nodes can handle those messages.
    fn trial(&mut self, elsewhere: &BTreeSet<NodeName>) -> Option<Choice> {
        let mailbox = self.mailbox;
        let Queues {
            fresh,
            again,
            risky,
            suspects,
            culprits,
            ..
        } = &self.mailbox.queues;
        let number = risky.first()?;
        let others_wait = !(fresh.is_empty() && again.is_empty() && suspects.is_empty() && culprits.is_empty());
        if others_wait && !mailbox.risky.is_empty() {
            return None;
        }
        let mut held: BTreeMap<&NodeName, usize> = BTreeMap::new();
        for run in mailbox.workers.values().filter_map(|worker| worker.run.as_ref()) {
            *held.entry(&run.node).or_default() += run.held.len();
        }
        let able = self
            .free()
            .chain(self.rested())
            .filter(|(_, worker)| self.may_retry(worker, number));
        let places = able.filter_map(|(path, worker)| Some((path, &worker.run.as_ref()?.node)));
        let (worker, node) = places
            .filter(|(_, node)| !elsewhere.contains(*node))
            .min_by_key(|(_, node)| held[node])?;
        if held[node] > 0 {
            self.closed_nodes.insert(node);
            return None;
        }
        Some(Choice::one(number, worker.clone(), Company::NoneOnNode))
    }

    /// Chooses a message for a sick worker that gets all messages slowly. The message should succeed if the worker
    /// has recovered, so it is the one with the fewest attempts. Among untried messages the newest is taken, because
    /// the oldest ones may be a series of bad messages that caused the failures.
    fn for_sick_worker(&self) -> Option<Choice> {
        let mailbox = self.mailbox;
        let Queues {
            fresh,
            suspects,
            culprits,
            again_by_attempts,
            ..
        } = &self.mailbox.queues;
        mailbox.worker_index.sick_and_free.get_min()?;
        let retries = [again_by_attempts.get_min(), culprits.get_min()]
            .into_iter()
            .flatten()
            .map(|(_, number)| *number);
        let fewest = || {
            retries
                .chain(suspects.first())
                .min_by_key(|number| mailbox.messages[*number].charged())
        };
        let number = fresh.last().or_else(fewest)?;
        let may_get = |worker: &Worker| match fresh.is_empty() {
            true => self.may_retry(worker, number),
            false => !self.is_too_early(worker, number),
        };
        let is_open = |run: &WorkerRun| !self.closed_nodes.contains(&run.node);
        let mut sick = mailbox.worker_index.sick_and_free.iter().inspect(|_| count_visit());
        let worker = sick.find(|path| mailbox.workers[*path].run.as_ref().is_some_and(is_open));
        // `may_get` gives the same answer for all sick workers, so checking the first one is enough.
        let worker = worker.filter(|path| may_get(&mailbox.workers[*path]))?;
        // Do not retry a message on the worker that had it last if a healthy worker is idle.
        let mut idle = self.free().take_while(|(_, other)| other.held() == 0);
        let is_avoided = had_it_last(mailbox, number, worker) && idle.any(|(_, other)| other.is_well());
        (!is_avoided || !fresh.is_empty()).then(|| Choice::one(number, worker.clone(), Company::NoneAtWorker))
    }

    /// After a worker has crashed on several messages, chooses the next batch of them to retry, in order to find the
    /// one that caused the crash. Only one worker at a time gets such batches. That is the worker that crashed, if it
    /// comes back and is not sick.
    fn search(&mut self) -> Option<Choice> {
        let mailbox = self.mailbox;
        mailbox.queues.suspects.first()?;
        let known = mailbox
            .searcher
            .as_ref()
            .and_then(|path| mailbox.workers.get_key_value(path));
        let known = known
            .filter(|(_, worker)| worker.slowed() == Slowed::Nothing)
            .map(|(path, _)| path);
        let path = known.or_else(|| self.free().find(|(_, worker)| !worker.is_sick()).map(|(path, _)| path))?;
        let worker = &mailbox.workers[path];
        let is_able =
            |run: &&WorkerRun| run.held.is_empty() && mailbox.is_free(worker) && !self.closed_nodes.contains(&run.node);
        let Some(run) = worker.run.as_ref().filter(is_able) else {
            self.reserved = Some(path);
            return None;
        };
        let mut round = Vec::new();
        let mut most = mailbox.allowance(run).min(mailbox.credit(worker));
        for number in mailbox.queues.suspects.iter() {
            if let Some(Suspicion::Among(limit)) = mailbox.messages[number]
                .failure_record
                .as_ref()
                .map(|failure_record| failure_record.suspicion)
            {
                most = most.min(limit);
            }
            if !round.is_empty() && round.len() >= most as usize {
                break;
            }
            round.push(number);
        }
        Some(Choice {
            first: round.remove(0),
            more: round,
            worker: path.clone(),
            company: Company::Suspects,
        })
    }

    /// Chooses an idle worker to retry a message that has been blamed for a crash. The worker must hold no other
    /// message, so that a further crash has a clear cause.
    ///
    /// If no worker is idle, one gets no new messages until it has finished those that it holds. That is skipped if
    /// another worker is already busy with such a retry.
    fn culprit(&mut self) -> Option<Choice> {
        let mailbox = self.mailbox;
        let &(_, number) = self.mailbox.queues.culprits.get_min()?;
        let (first, worker) = self.for_retry(number).next()?;
        if worker.held() > 0 {
            if self.reserved.is_none() && mailbox.worker_index.taken.is_empty() {
                self.reserved = Some(first);
            }
            return None;
        }
        let others = self
            .for_retry(number)
            .skip(1)
            .take_while(|(_, worker)| worker.held() == 0)
            .map(|(path, _)| path);
        Some(Choice::one(
            number,
            another(mailbox, number, first, others),
            Company::NoneAtWorker,
        ))
    }

    fn for_retry(&self, number: u64) -> impl Iterator<Item = (&'m Path, &'m Worker)> {
        self.free()
            .filter(move |(_, worker)| !worker.is_sick() && self.may_retry(worker, number))
    }

    /// The workers that are not sick and hold fewer messages than their prefetch, so that their node would not have to
    /// buffer the next one.
    fn with_room(&self) -> impl Iterator<Item = (&'m Path, &'m Worker)> {
        let mailbox = self.mailbox;
        let emptiest = self
            .free()
            .take_while(|(_, worker)| worker.held() < mailbox.spec.prefetch.max(1).into());
        emptiest.filter(|(_, worker)| !worker.is_sick() && !has_enough(mailbox, worker))
    }

    /// Chooses the oldest waiting message and a worker for it. If that message is a retry which no worker may take now,
    /// newer messages overtake it.
    ///
    /// A retry goes only to a worker that holds fewer messages than its prefetch. Untried messages may normally exceed
    /// the prefetch, and are then buffered on the worker's node. That is suspended while a retry waits. Otherwise a
    /// backlog would keep every worker at its prefetch, and the retry would wait until the backlog ends.
    fn usual(&self) -> Option<Choice> {
        let Queues {
            fresh,
            again,
            again_by_attempts,
            ..
        } = &self.mailbox.queues;
        let choice = |number: u64, workers: &mut dyn Iterator<Item = (&'m Path, &'m Worker)>| {
            let (first, _) = workers.next()?;
            let worker = another(self.mailbox, number, first, workers.map(|(path, _)| path));
            Some(Choice::one(number, worker, Company::Any))
        };
        let retry = |number: u64| {
            choice(
                number,
                &mut self.with_room().filter(|(_, worker)| self.may_retry(worker, number)),
            )
        };
        let oldest = again
            .first()
            .filter(|again| fresh.first().is_none_or(|fresh| *again < fresh));
        oldest.and_then(retry).or_else(|| match fresh.first() {
            Some(number) if oldest.is_some() => choice(number, &mut self.with_room()),
            Some(number) => choice(number, &mut self.free().filter(|(_, worker)| !worker.is_sick())),
            None => retry(again_by_attempts.get_min()?.1),
        })
    }
}

/// Whether a worker holds its whole prefetch and has reported no result lately. No further messages are then sent to
/// its node to be buffered for it.
pub(super) fn is_stuck(mailbox: &Mailbox, worker: &Worker, now: Duration) -> bool {
    has_enough(mailbox, worker) && worker.run.as_ref().is_some_and(|run| run.pace.is_stale(now))
}

/// Whether a worker holds its whole prefetch, so that its node would have to buffer any further message.
pub(super) fn has_enough(mailbox: &Mailbox, worker: &Worker) -> bool {
    worker
        .run
        .as_ref()
        .is_some_and(|run| worker.held() >= mailbox.allowance(run).into())
}

/// Returns the worker `first`. If that worker had the message last, returns the next of `others` instead, if there is
/// one.
pub(super) fn another<'m>(
    mailbox: &Mailbox,
    number: u64,
    first: &Path,
    mut others: impl Iterator<Item = &'m Path>,
) -> Path {
    let other = if had_it_last(mailbox, number, first) {
        others.next()
    } else {
        None
    };
    other.unwrap_or(first).clone()
}

fn had_it_last(mailbox: &Mailbox, number: u64, worker: &Path) -> bool {
    mailbox
        .messages
        .get(number)
        .and_then(|message| message.failure_record.as_ref()?.last_worker.as_ref())
        == Some(worker)
}
