//! Delivery: which message goes to which worker next. In the log before any worker sees it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pando_protocol::ids::{NodeName, Path, SessionId};
use pando_protocol::mail::Hand;

use super::context::Mail;
use super::{Delivery, Mailbox, Queues, State, Worker, WorkerRun};
use crate::probes::look;
use crate::state::cluster::Cluster;

/// A message and the worker that gets it.
struct Choice {
    number: u64,
    worker: Path,
    company: Company,
}

/// What may be held beside a message.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Company {
    Any,
    /// A suspect of a crash: its worker gets nothing beside it.
    NoneAtWorker,
    /// A suspect of losses: no worker on its node gets anything beside it.
    NoneOnNode,
}

impl Mail<'_> {
    /// Delivers from a mailbox whatever can be, after judging the workers whose streak nothing can decide any more.
    /// Returns whether the step ended before everything was delivered.
    pub fn deliver(&mut self, at: &Path) -> bool {
        loop {
            self.judge(at);
            let Some(mailbox) = self.cluster.mailbox(at) else { return false };
            if mailbox.paused || mailbox.closed.is_some() || !mailbox.sweeps.is_empty() {
                return false;
            }
            let Some(choice) = choose(mailbox, &self.tried_elsewhere(at), self.now()) else { return false };
            if self.is_step_over() {
                return true;
            }
            *self.work += 1;
            if self.give(at, choice).is_none() {
                return false; // No session: only a bug of ours. Nothing is delivered, rather than for ever.
            }
        }
    }

    fn give(&mut self, at: &Path, choice: Choice) -> Option<()> {
        let Choice { number, worker, company } = choice;
        let (began, now) = (self.wall, self.now());
        let run = self.cluster.mailbox(at).and_then(|mailbox| mailbox.workers.get(&worker)?.run.clone());
        let WorkerRun { incarnation, node, session, .. } = run?;
        let session = self.cluster.session_mut(&node, session)?;
        session.last_delivery += 1;
        let delivery = session.last_delivery;
        let held =
            Delivery { mailbox: at.clone(), message: number, worker: worker.clone(), incarnation, began, at: now };
        session.deliveries.insert(delivery, held);
        let mailbox = self.mailbox(at);
        mailbox.move_to(number, State::Held(delivery));
        mailbox.worker(&worker, |worker| {
            if let Some(run) = &mut worker.run {
                if run.held.is_empty() {
                    run.pace.begin(now);
                }
                run.held.insert(delivery, number);
                run.alone = company != Company::Any;
            }
        });
        mailbox.ledger.delivered += 1;
        if company == Company::NoneOnNode {
            mailbox.risky.insert(number, node);
        }
        let message = mailbox.messages.get(number)?;
        if message.trouble.as_ref().is_some_and(|trouble| trouble.delivered) {
            mailbox.ledger.redelivered += 1;
            return Some(());
        }
        if message.life() == 1 {
            mailbox.ledger.waited += now.saturating_sub(message.content.at);
        }
        if let Some(trouble) = mailbox.messages.get_mut(number).and_then(|message| message.trouble.as_mut()) {
            Arc::make_mut(trouble).delivered = true; // Of a message without trouble, whatever ends the attempt notes it.
        }
        Some(())
    }
}

/// The messages that workers under a session hold, those after the delivery of this number, in order: at most `bytes` of payloads and
/// headers together, but at least one where there is one. Settled ones are left out.
pub fn deliveries(cluster: &Cluster, node: &NodeName, session: SessionId, after: u64, bytes: u64) -> Vec<Hand> {
    let Some(session) = cluster.session(node, session) else { return Vec::new() };
    let (mut found, mut weight) = (Vec::new(), 0);
    for (number, held) in session.deliveries.range(after + 1..) {
        let Delivery { mailbox, message, worker, incarnation, began: _, at: _ } = held;
        let Some(known) = cluster.mailbox(mailbox).and_then(|mailbox| mailbox.messages.get(*message)) else { continue };
        // As a frame has it: the worker's path, and the lengths around each header, too.
        let label = known.content.label();
        weight += known.content.weight() + worker.as_str().len() as u64 + 18 * label.headers.len() as u64;
        if weight > bytes && !found.is_empty() {
            break;
        }
        found.push(Hand {
            number: *number,
            worker: worker.clone(),
            incarnation: *incarnation,
            id: known.content.shown_id(*message),
            attempt: known.counted() + 1,
            life: known.life(),
            asks: label.asks.is_some(),
            headers: label.headers.clone(),
            payload: known.content.payload.clone(),
        });
    }
    found
}

/// `elsewhere`: nodes on which another mailbox tries a message alone.
fn choose(mailbox: &Mailbox, elsewhere: &BTreeSet<NodeName>, now: Duration) -> Option<Choice> {
    let mut closed = Closed { nodes: mailbox.risky.values().collect(), worker: None };
    match trial(mailbox, &closed, elsewhere, now) {
        Some(Trial::Now(choice)) => return Some(choice),
        Some(Trial::OnceEmpty(node)) => _ = closed.nodes.insert(node),
        None => {}
    }
    if let Some(choice) = probe(mailbox, &closed) {
        return Some(choice);
    }
    let (suspect, reserved) = alone(mailbox, &closed, now);
    if suspect.is_some() {
        return suspect;
    }
    closed.worker = reserved;
    probe_failing(mailbox, &closed).or_else(|| usual(mailbox, &closed, now))
}

/// A message for a failing worker whose pause is over.
fn probe_failing(mailbox: &Mailbox, closed: &Closed<'_>) -> Option<Choice> {
    mailbox.failing.iter().find_map(|path| {
        let worker = &mailbox.workers[path];
        // A worker with an unexplained crash gets no accused message here.
        let has_choice = worker.streak.is_empty() || !mailbox.queues.fresh.is_empty();
        let is_able = has_choice && mailbox.is_free(worker) && !closed.has(path, worker);
        let number = mailbox.next_to_try(worker.failing().filter(|_| is_able)?)?;
        Some(Choice { number, worker: path.clone(), company: Company::Any })
    })
}

/// Who gets nothing for now.
struct Closed<'m> {
    /// Nodes on which a message is tried alone, or is to be once they are empty.
    nodes: BTreeSet<&'m NodeName>,
    /// A worker that is to hold nothing before it gets a suspect.
    worker: Option<Path>,
}

impl Closed<'_> {
    fn has(&self, path: &Path, worker: &Worker) -> bool {
        self.worker.as_ref() == Some(path) || worker.run.as_ref().is_some_and(|run| self.nodes.contains(&run.node))
    }
}

/// Workers that can take one message more, those that hold least first. One that is taken for sick is among them only where nothing is
/// left that was never accused, and nobody is well: then whatever there is may show that it is well again.
fn able<'m>(mailbox: &'m Mailbox, closed: &'m Closed<'_>, now: Duration) -> impl Iterator<Item = &'m Path> {
    let is_last_resort = mailbox.queues.fresh.is_empty() && mailbox.well == 0;
    let is_able = move |path: &&Path| {
        let is_able = |worker: &Worker| {
            (!worker.sick || is_last_resort) && !closed.has(path, worker) && !is_stuck(mailbox, worker, now)
        };
        mailbox.workers.get(*path).is_some_and(|worker| is_able(worker))
    };
    mailbox.free.iter().map(|(_, path)| path).inspect(|_| look()).filter(is_able)
}

/// Whether a worker was quick and has settled nothing of late: it has enough to do, and others would do more sooner.
fn is_stuck(mailbox: &Mailbox, worker: &Worker, now: Duration) -> bool {
    let stuck = |run: &WorkerRun| has_enough(mailbox, worker) && run.pace.is_stale(now);
    worker.run.as_ref().is_some_and(stuck)
}

/// Whether a worker holds what it may have been given, so that more would be delivered ahead.
fn has_enough(mailbox: &Mailbox, worker: &Worker) -> bool {
    worker.run.as_ref().is_some_and(|run| worker.held() >= mailbox.allowance(run).into())
}

/// Those that may get a message that was accused: a worker with a streak gets none while another is well, for what it dies of then
/// would say little of either. And none is delivered ahead: so few of them are held by one worker that each may have been started.
fn able_for_accused<'m>(mailbox: &'m Mailbox, closed: &'m Closed<'_>, now: Duration) -> impl Iterator<Item = &'m Path> {
    let no_other = mailbox.well == 0;
    let would_be_ahead = |path: &Path| mailbox.workers.get(path).is_some_and(|worker| has_enough(mailbox, worker));
    let is_able = move |path: &&Path| (no_other || !mailbox.streaks.contains(*path)) && !would_be_ahead(path);
    able(mailbox, closed, now).filter(is_able)
}

/// What is to become of a message that is accused of losses.
enum Trial<'m> {
    Now(Choice),
    /// This node gets nothing until it is empty.
    OnceEmpty(&'m NodeName),
}

/// A message that is accused of as many losses as are allowed, for a node on which this mailbox has nothing else. One at a time
/// while others wait, so that these flow on the other nodes; once there are none, one on each node.
fn trial<'m>(
    mailbox: &'m Mailbox,
    closed: &Closed<'_>,
    elsewhere: &BTreeSet<NodeName>,
    now: Duration,
) -> Option<Trial<'m>> {
    let Queues { fresh, again, risky, suspects, delayed: _, undecided: _ } = &mailbox.queues;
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
    let held_beside = |path: &Path| node_of(path).and_then(|node| held.get(node)).copied().unwrap_or_default();
    let least = candidates.iter().map(|path| held_beside(path)).min()?;
    let mut best = candidates.into_iter().filter(|path| held_beside(path) == least);
    let first = best.next()?;
    if least > 0 {
        return node_of(first).map(Trial::OnceEmpty);
    }
    let worker = another(mailbox, number, first, best);
    Some(Trial::Now(Choice { number, worker, company: Company::NoneOnNode }))
}

/// A never-accused message from the far end of the queue, for a worker that is taken for sick.
fn probe(mailbox: &Mailbox, closed: &Closed<'_>) -> Option<Choice> {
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
    Some(Choice { number, worker, company: Company::Any })
}

/// A suspect for a worker that holds nothing; else the worker that is to be left alone until it holds nothing.
fn alone(mailbox: &Mailbox, closed: &Closed<'_>, now: Duration) -> (Option<Choice>, Option<Path>) {
    let Some(number) = mailbox.queues.suspects.first() else { return (None, None) };
    let mut candidates = able_for_accused(mailbox, closed, now);
    let Some(first) = candidates.next() else { return (None, None) };
    let is_empty = |path: &Path| mailbox.workers.get(path).is_some_and(|worker| worker.held() == 0);
    if !is_empty(first) {
        return (None, Some(first.clone()));
    }
    let company = Company::NoneAtWorker;
    let worker = another(mailbox, number, first, candidates.filter(|path| is_empty(path)));
    (Some(Choice { number, worker, company }), None)
}

/// In the order in which they were sent, but for those that cannot be placed now: nothing waits behind them.
fn usual(mailbox: &Mailbox, closed: &Closed<'_>, now: Duration) -> Option<Choice> {
    let first = able(mailbox, closed, now).next()?;
    let fresh = mailbox.queues.fresh.first();
    // A worker that crashed on something tells more by a message that is accused of nothing.
    let in_doubt = mailbox.streaks.contains(first);
    let is_next = |again: &u64| fresh.is_none_or(|fresh| *again < fresh && !in_doubt);
    if let Some(number) = mailbox.queues.again.first().filter(is_next) {
        let mut candidates = able_for_accused(mailbox, closed, now);
        if let Some(first) = candidates.next() {
            let worker = another(mailbox, number, first, candidates);
            return Some(Choice { number, worker, company: Company::Any });
        }
    }
    let number = fresh?;
    let worker = another(mailbox, number, first, able(mailbox, closed, now).skip(1));
    Some(Choice { number, worker, company: Company::Any })
}

/// Another worker than the one that had the message last, where one is free.
fn another<'m>(mailbox: &Mailbox, number: u64, first: &Path, mut others: impl Iterator<Item = &'m Path>) -> Path {
    let last = mailbox.messages.get(number).and_then(|message| message.trouble.as_ref()?.last_worker.as_ref());
    let had_it = last == Some(first);
    if !had_it {
        return first.clone();
    }
    others.next().unwrap_or(first).clone()
}
