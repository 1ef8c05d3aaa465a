//! The node's side of the worker protocol: the messages of one run, and its timeouts. It has no IO and no clock.
//!
//! ```text
//!   new   ──► waiting ── a line ──► given ── started ──► started ── done, failed, returned ──► settled
//!                                     │                     │  no progress: hung
//!                                     └─ none started: idle ┘
//! ```
//!
//! It decides when a run must be killed. The run table does the killing.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::time::Duration;

use pando_protocol::mail::{Hand, MAX_FAILURE, Readiness, Settlement, Word};
use pando_protocol::worker::{
    Delivery, FromWorker, Line, MAX_LINE, Message, NONSENSE_IN_A_ROW, NONSENSE_IN_A_RUN, READY_WITHIN, ToWorker,
};
use tokio::time::Instant;

use super::window::{DeliveryWindow, Load};
use crate::messages::{KillReason, Remains};

/// Lines are written together up to this many bytes.
const WRITE_BYTES: usize = 64 << 10;
/// Messages that were settled last and are still known by their ids: as many as one line may settle, and more than are worked on.
const SETTLED_KNOWN: usize = 1_000;
/// What was delivered ahead to a quick worker goes back where it still waits after so long, so that others get it: 20 times what the worker
/// should have taken.
const AHEAD_PATIENCE: Duration = Duration::from_millis(500);
/// If a worker in a pool settles nothing for this long, all messages that wait for it go back to the mailbox.
const STALLED_AFTER: Duration = Duration::from_millis(250);
/// The number of bytes of a refused line that are quoted in the cause of an ending.
const QUOTED_BYTES: usize = 120;
/// A process that dies closes its socket a moment before its death is heard of. One that lives on after this has closed it.
const CLOSED_PATIENCE: Duration = Duration::from_secs(1);

/// The limits from a run's spec. The spec may change while the run goes on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WorkerLimits {
    /// A message that was started is hung after this long without progress.
    pub handling_timeout: Duration,
    /// Most messages that the worker holds, whatever it asked for.
    pub prefetch: u32,
    /// Whether the worker's `ready` is what makes its run ready.
    pub makes_ready: bool,
    /// Whether other workers may share the mailbox.
    pub is_in_pool: bool,
}

/// What the cluster is to be told, and whether the run is to be killed.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Outputs {
    /// What the worker is ready for. It is reported again if the worker stalls or recovers.
    pub ready: Option<Readiness>,
    /// What it says that it has begun to work on.
    pub begun: Vec<u64>,
    /// What it settled, in order.
    pub settlements: Vec<Settlement>,
    /// The run is to be killed. Once in a run.
    pub verdict: Option<KillReason>,
}

/// What the node knows about one run of a worker.
#[derive(Debug)]
pub struct WorkerState {
    limits: WorkerLimits,
    /// When its process began; the time to be ready counts from there.
    began: Option<Instant>,
    readiness: Option<Readiness>,
    /// The most messages that it has declared to handle at once, or has done so.
    concurrency: usize,
    /// Only a worker in a pool that reports its starts has a window.
    window: Option<DeliveryWindow>,
    /// When the worker last settled a message.
    last_result: Option<Instant>,
    /// The lower prefetch that the cluster was asked to use because the worker stalled.
    lowered: Option<usize>,
    refused: Option<String>,
    /// The number of the newest delivery; older ones are late.
    newest: u64,
    held: BTreeMap<u64, DeliveryStage>,
    /// Those of them to which somebody waits for a reply.
    asked: BTreeSet<u64>,
    /// The messages with a key that the worker holds.
    keyed: BTreeSet<u64>,
    /// Whether the log already says that the worker's `done` has fields without an effect.
    has_warned_of_fields: bool,
    /// Messages that the worker was given, by their ids.
    numbers: HashMap<String, u64>,
    /// Ids of the messages that were settled last, the newest at the end: a word that crossed with that does no harm.
    settled: VecDeque<String>,
    /// Deliveries whose messages the worker was not given yet, and since when they wait.
    waiting: VecDeque<(u64, Instant, Message)>,
    /// Other lines for it.
    lines: VecDeque<ToWorker>,
    /// When each started message was last heard of.
    heard_of: BTreeSet<(Instant, u64)>,
    /// Since when it holds messages and works on none.
    idle_since: Option<Instant>,
    closed_since: Option<Instant>,
    invalid_in_a_row: u32,
    invalid: u32,
    stopping: bool,
    /// Since when nobody reads what it says: that time does not count against it.
    held_up: Option<Instant>,
    verdict: Option<KillReason>,
}

/// How far a message is that is held.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DeliveryStage {
    /// The worker does not know of it.
    Waiting,
    /// It was told, or is just being told.
    Given,
    /// The worker has worked on it `since` then, and last reported progress at `heard`.
    Started { since: Instant, heard: Instant },
}

impl WorkerState {
    /// An empty one.
    pub fn new(limits: WorkerLimits) -> Self {
        Self {
            limits,
            began: None,
            readiness: None,
            concurrency: 1,
            window: None,
            last_result: None,
            lowered: None,
            refused: None,
            newest: 0,
            held: BTreeMap::new(),
            asked: BTreeSet::new(),
            keyed: BTreeSet::new(),
            has_warned_of_fields: false,
            numbers: HashMap::new(),
            settled: VecDeque::new(),
            waiting: VecDeque::new(),
            lines: VecDeque::new(),
            heard_of: BTreeSet::new(),
            idle_since: None,
            closed_since: None,
            invalid_in_a_row: 0,
            invalid: 0,
            stopping: false,
            held_up: None,
            verdict: None,
        }
    }

    /// Its spec says something else from now on, also of what the worker holds already.
    pub fn change(&mut self, limits: WorkerLimits) {
        self.limits = limits;
    }

    /// The process has begun.
    pub fn begun(&mut self, now: Instant) {
        self.began.get_or_insert(now);
    }

    /// Takes deliveries; late ones are left out.
    pub fn deliver(&mut self, deliveries: Vec<Hand>, now: Instant) {
        for Hand { number, worker: _, incarnation: _, id, attempt, life, asks, headers, payload } in deliveries {
            if number <= self.newest {
                continue;
            }
            self.newest = number;
            self.held.insert(number, DeliveryStage::Waiting);
            if asks {
                self.asked.insert(number);
            }
            self.waiting.push_back((number, now, Message { id, attempt, life, payload, headers }));
        }
        self.look_for_work(now);
        self.update_window(now);
    }

    /// The run is being stopped: nothing more is given out, and nobody judges it.
    pub fn stop(&mut self) {
        if !std::mem::replace(&mut self.stopping, true) {
            self.lines.push_back(ToWorker::Stop);
        }
    }

    /// What the worker says is not read any more, or again from `now` on: what had passed of its times before goes on from there,
    /// so that a hold that comes and goes saves no worker that hangs.
    pub fn hold_up(&mut self, holds: bool, now: Instant) {
        if holds {
            self.held_up.get_or_insert(now);
            return;
        }
        let Some(since) = self.held_up.take() else { return };
        let later = |at: Instant| at + now.saturating_duration_since(at.max(since));
        self.began = self.began.map(later);
        self.idle_since = self.idle_since.map(later);
        self.waiting.iter_mut().for_each(|(_, since, _)| *since = later(*since));
        self.heard_of =
            std::mem::take(&mut self.heard_of).into_iter().map(|(at, number)| (later(at), number)).collect();
        for (at, number) in &self.heard_of {
            if let Some(DeliveryStage::Started { heard, .. }) = self.held.get_mut(number) {
                *heard = *at;
            }
        }
    }

    /// Whether the worker is not to be read. One that stops is: it says what became of what it holds.
    pub fn is_held_up(&self) -> bool {
        self.held_up.is_some() && !self.stopping
    }

    /// The worker said this.
    pub fn hear(&mut self, line: Line<'_>, now: Instant, outputs: &mut Outputs) {
        let heard = match line {
            Line::Whole(line) => self.parse(line).and_then(|word| self.take(word, now, outputs)),
            Line::TooLong => Err(format!("a line of more than {MAX_LINE} bytes")),
        };
        match heard {
            Ok(()) => self.invalid_in_a_row = 0,
            Err(why) => {
                self.refused = Some(refusal(&line, &why));
                self.complain(why, outputs);
            }
        }
        self.update_window(now);
        self.restore_prefetch(outputs);
    }

    fn parse(&mut self, line: &[u8]) -> Result<FromWorker, String> {
        let has_key = |id: &str| self.numbers.get(id).is_some_and(|number| self.keyed.contains(number));
        let (word, is_left_out) = FromWorker::parse_for(line, has_key)?;
        if is_left_out && !std::mem::replace(&mut self.has_warned_of_fields, true) {
            tracing::warn!(
                "the fields for state and follow-ups in a worker's \"done\" have no effect, because its message has \
                 no key and no follow-up has \"to\": if they should have one, send the message with a key"
            );
        }
        Ok(word)
    }

    /// The worker says and hears nothing any more.
    pub fn closed(&mut self, now: Instant) {
        self.closed_since.get_or_insert(now);
    }

    /// When to [`Self::judge`] at the latest.
    pub fn deadline(&self) -> Option<Instant> {
        if self.stopping || self.held_up.is_some() || self.verdict.is_some() {
            return None;
        }
        let back = self.waiting.get(self.prefetch_left()).map(|(_, since, _)| *since + AHEAD_PATIENCE);
        let growth = self.window.as_ref().and_then(DeliveryWindow::deadline);
        [self.verdict_at(), back, self.stalls_at(), growth].into_iter().flatten().min()
    }

    /// When the worker has been silent for too long.
    fn verdict_at(&self) -> Option<Instant> {
        // It can say nothing more for itself: all else is over with it.
        if let Some(since) = self.closed_since {
            return Some(since + CLOSED_PATIENCE);
        }
        let unready = self.began.filter(|_| self.limits.makes_ready && self.readiness.is_none());
        let hung = self.heard_of.first().map(|(at, _)| *at + self.limits.handling_timeout);
        let idle = self.idle_since.map(|since| since + self.limits.handling_timeout);
        [unready.map(|began| began + READY_WITHIN), hung, idle].into_iter().flatten().min()
    }

    /// Whether it has been silent for too long, and whether what waits for it waits for too long. What it said before `now` must have been
    /// heard.
    pub fn judge(&mut self, now: Instant, outputs: &mut Outputs) {
        if self.deadline().is_none_or(|deadline| deadline > now) {
            return;
        }
        self.update_window(now);
        self.restore_prefetch(outputs);
        self.give_back(now, outputs);
        if self.verdict_at().is_none_or(|at| at > now) {
            return;
        }
        let limit = self.limits.handling_timeout;
        let is_over = |since: Option<Instant>, limit| since.is_some_and(|since| now >= since + limit);
        let hung = self.heard_of.iter().take_while(|(at, _)| *at + limit <= now);
        let deliveries: BTreeSet<u64> = hung.map(|(_, number)| *number).collect();
        let verdict = if is_over(self.closed_since, CLOSED_PATIENCE) {
            KillReason::Closed
        } else if !deliveries.is_empty() {
            KillReason::Hung { limit, deliveries }
        } else if is_over(self.idle_since, limit) {
            KillReason::Idle(limit)
        } else {
            KillReason::Unready(READY_WITHIN)
        };
        self.decide(verdict, outputs);
    }

    /// Appends lines for the worker, some at a time: what it does not read stays here, as it came.
    pub fn write(&mut self, to: &mut Vec<u8>) {
        while self.closed_since.is_none() && to.len() < WRITE_BYTES {
            if let Some(line) = self.lines.pop_front() {
                line.write(to);
                continue;
            }
            let Some((number, _, message)) = self.may_give().then(|| self.waiting.pop_front()).flatten() else {
                return;
            };
            self.held.insert(number, DeliveryStage::Given);
            self.numbers.insert(message.id.clone(), number);
            let mut delivery = Delivery::new(message);
            delivery.details.asked = self.asked.contains(&number);
            if delivery.key.is_some() {
                self.keyed.insert(number);
            }
            delivery.write(to);
        }
    }

    /// All that was appended is with the worker. Gives the one that it begins to work on by that.
    pub fn written(&mut self, now: Instant) -> Option<u64> {
        self.update_window(now);
        if self.says_what_it_starts() || self.closed_since.is_some() {
            return None;
        }
        // It has one, and getting it is starting it.
        let number = self.numbers.values().next().copied()?;
        self.start(number, now, false).then_some(number)
    }

    /// What its end leaves.
    pub fn remains(&self) -> Remains {
        let is_started = |stage: &DeliveryStage| matches!(stage, DeliveryStage::Started { .. });
        let started: Vec<u64> =
            self.held.iter().filter(|(_, stage)| is_started(stage)).map(|(number, _)| *number).collect();
        let blamed = match &self.verdict {
            Some(KillReason::Hung { deliveries, .. }) => {
                started.iter().copied().filter(|number| deliveries.contains(number)).collect()
            }
            Some(KillReason::Closed) => started.clone(),
            Some(KillReason::Unready(_) | KillReason::Idle(_) | KillReason::InvalidLines(_)) | None => Vec::new(),
        };
        // The verdict on too many invalid lines names the last one already.
        let refused = self.refused.clone().filter(|_| !matches!(self.verdict, Some(KillReason::InvalidLines(_))));
        let may_be_the_cause = started.len() < self.concurrency
            && !matches!(self.verdict, Some(KillReason::Hung { .. } | KillReason::InvalidLines(_)));
        let given = self.held.iter().filter(|(_, stage)| may_be_the_cause && **stage == DeliveryStage::Given);
        Remains { started, blamed, unstarted: given.map(|(number, _)| *number).collect(), refused }
    }

    fn says_what_it_starts(&self) -> bool {
        self.readiness.is_some_and(|readiness| readiness.starts)
    }

    fn may_give(&self) -> bool {
        // What the cluster delivered ahead waits here.
        !self.waiting.is_empty() && !self.stopping && self.readiness.is_some() && self.room() > 0
    }

    /// The most messages that both the worker and its mailbox allow. There is no limit before the worker is ready.
    fn prefetch(&self) -> usize {
        self.readiness.map_or(usize::MAX, |readiness| readiness.prefetch.min(self.limits.prefetch).max(1) as usize)
    }

    fn prefetch_left(&self) -> usize {
        self.prefetch().saturating_sub(self.numbers.len())
    }

    /// How many more messages the worker may get now.
    fn room(&self) -> usize {
        let window = self.window.as_ref().map_or(usize::MAX, DeliveryWindow::size);
        window.min(self.prefetch()).saturating_sub(self.numbers.len())
    }

    fn update_window(&mut self, now: Instant) {
        let has_backlog = !self.waiting.is_empty() || self.lowered.is_some();
        if let Some(window) = &mut self.window {
            window.update(Load { given: self.numbers.len(), started: self.heard_of.len(), has_backlog }, now);
        }
    }

    /// When the messages that the window holds back have waited too long for a busy worker.
    fn stalls_at(&self) -> Option<Instant> {
        let is_held_back = self.room() < self.prefetch_left() && !self.heard_of.is_empty();
        let (_, since, _) = self.waiting.get(self.room()).filter(|_| is_held_back)?;
        Some(self.last_result.map_or(*since, |last| last.max(*since)) + STALLED_AFTER)
    }

    /// Returns messages that wait for a slow worker to the mailbox. Those that the worker has room for stay.
    fn give_back(&mut self, now: Instant, outputs: &mut Outputs) {
        let is_stalled = self.stalls_at().is_some_and(|at| at <= now);
        let staying = if is_stalled { self.room() } else { self.prefetch_left() };
        while self.waiting.get(staying).is_some_and(|(_, since, _)| is_stalled || *since + AHEAD_PATIENCE <= now) {
            let Some((number, ..)) = self.waiting.remove(staying) else { return };
            self.held.remove(&number);
            self.asked.remove(&number);
            outputs.settlements.push(Settlement { hand: number, word: Word::Untouched });
        }
        if is_stalled {
            // Otherwise the cluster would deliver the same messages here again.
            self.lowered = self.window.as_ref().map(DeliveryWindow::size);
            outputs.ready = self.lowered.map(|size| Readiness { starts: true, prefetch: size as u32 });
        }
    }

    /// Asks the cluster for the full prefetch again once the window has grown.
    fn restore_prefetch(&mut self, outputs: &mut Outputs) {
        let size = self.window.as_ref().map_or(0, DeliveryWindow::size);
        if self.lowered.take_if(|lowered| size > *lowered).is_some() {
            outputs.ready = self.readiness;
        }
    }

    /// Whether the worker settled this message a moment ago. Further lines about it are ignored.
    fn was_settled(&self, id: &str) -> bool {
        self.settled.iter().rev().any(|settled| settled == id)
    }

    fn take(&mut self, word: FromWorker, now: Instant, outputs: &mut Outputs) -> Result<(), String> {
        if self.readiness.is_none() && !matches!(word, FromWorker::Ready { .. }) {
            return Err("the first line must be \"ready\"".into());
        }
        match word {
            FromWorker::Ready { starts, prefetch, concurrency } => {
                if self.readiness.is_some() {
                    return Err("\"ready\" was said already".into());
                }
                // As it asks for it: what its mailbox allows may change while it runs.
                let prefetch = if starts { prefetch.unwrap_or(u32::MAX) } else { 1 };
                let readiness = Readiness { starts, prefetch };
                self.readiness = Some(readiness);
                self.concurrency = concurrency.filter(|_| starts).unwrap_or(1).max(1) as usize;
                if let Some(concurrency) = concurrency.filter(|declared| starts && *declared > self.limits.prefetch) {
                    let prefetch = self.limits.prefetch;
                    tracing::warn!(
                        concurrency,
                        prefetch,
                        "a worker could handle more messages at once: raise mailbox.prefetch"
                    );
                }
                self.window = (starts && self.limits.is_in_pool).then(|| DeliveryWindow::new(concurrency, now));
                outputs.ready = Some(readiness);
            }
            FromWorker::Started { id } if !self.numbers.contains_key(&id) && self.was_settled(&id) => {}
            FromWorker::Started { id } => {
                let number = self.number_of(&id)?;
                if self.start(number, now, true) {
                    outputs.begun.push(number);
                }
            }
            FromWorker::Progress { id } => {
                let number = self.number_of(&id);
                let is_started = |number: &u64| matches!(self.held.get(number), Some(DeliveryStage::Started { .. }));
                match number {
                    Ok(number) if is_started(&number) => _ = self.start(number, now, true),
                    // It may be with the worker again, for another attempt.
                    _ if self.was_settled(&id) => {}
                    Ok(_) => return Err(format!("{id:?} was not started")),
                    Err(why) => return Err(why),
                }
            }
            FromWorker::Done { ids, reply } => return self.settle(ids, &Word::Done { reply }, now, outputs),
            FromWorker::DoneWith { id, mut effects } => {
                // A reply that nobody waits for does not count towards the limit.
                effects.reply.take_if(|_| !self.numbers.get(&id).is_some_and(|number| self.asked.contains(number)));
                let word = match effects.check_size() {
                    Ok(()) => Word::DoneWith(effects),
                    Err(error) => Word::Rejected { error },
                };
                return self.settle(vec![id], &word, now, outputs);
            }
            FromWorker::Failed { id, error, retry } => {
                let error = shortened(error);
                let word = if retry { Word::Failed { error } } else { Word::Rejected { error } };
                return self.settle(vec![id], &word, now, outputs);
            }
            FromWorker::RetryAfter { id, error, after } => {
                return self.settle(vec![id], &Word::RetryAfter { error: shortened(error), after }, now, outputs);
            }
            FromWorker::Returned { ids } => return self.settle(ids, &Word::Returned, now, outputs),
        }
        Ok(())
    }

    fn number_of(&self, id: &str) -> Result<u64, String> {
        self.numbers.get(id).copied().ok_or_else(|| not_held(id))
    }

    /// It works on this one; heard of now, where that is news. Says whether it has just begun.
    fn start(&mut self, number: u64, now: Instant, again: bool) -> bool {
        let Some(stage) = self.held.get_mut(&number) else { return false };
        let begins = !matches!(stage, DeliveryStage::Started { .. });
        match stage {
            DeliveryStage::Started { .. } if !again => return false,
            DeliveryStage::Started { heard, .. } => _ = self.heard_of.remove(&(std::mem::replace(heard, now), number)),
            DeliveryStage::Waiting | DeliveryStage::Given => *stage = DeliveryStage::Started { since: now, heard: now },
        }
        self.heard_of.insert((now, number));
        self.concurrency = self.concurrency.max(self.heard_of.len());
        self.idle_since = None;
        begins
    }

    /// Settles those that it holds; the first other one is complained of.
    fn settle(&mut self, ids: Vec<String>, word: &Word, now: Instant, outputs: &mut Outputs) -> Result<(), String> {
        let mut wrong = None;
        for id in ids {
            let Some(number) = self.numbers.remove(&id) else {
                if wrong.is_none() && !self.was_settled(&id) {
                    wrong = Some(not_held(&id));
                }
                continue;
            };
            let (mut took, prefetch) = (Duration::ZERO, self.prefetch());
            if let Some(DeliveryStage::Started { since, heard }) = self.held.remove(&number) {
                self.heard_of.remove(&(heard, number));
                took = now.saturating_duration_since(since);
            }
            if let Some(window) = &mut self.window {
                window.settled(took, prefetch);
            }
            if took < STALLED_AFTER && self.lowered.take().is_some() {
                outputs.ready = self.readiness;
            }
            self.last_result = Some(now);
            self.idle_since = None;
            // A reply that nobody waits for would only cost the log its bytes.
            let word = match word {
                Word::Done { reply: Some(_) } if !self.asked.contains(&number) => Word::Done { reply: None },
                word => word.clone(),
            };
            self.asked.remove(&number);
            self.keyed.remove(&number);
            outputs.settlements.push(Settlement { hand: number, word });
            if self.settled.len() >= SETTLED_KNOWN.max(prefetch) {
                self.settled.pop_front();
            }
            self.settled.push_back(id);
        }
        self.look_for_work(now);
        wrong.map_or(Ok(()), Err)
    }

    /// It is idle from now on where it holds messages and works on none.
    fn look_for_work(&mut self, now: Instant) {
        if self.held.is_empty() || !self.heard_of.is_empty() {
            self.idle_since = None;
        } else {
            self.idle_since.get_or_insert(now);
        }
    }

    fn complain(&mut self, why: String, outputs: &mut Outputs) {
        self.invalid_in_a_row += 1;
        self.invalid += 1;
        // Who goes or is killed is not answered any more: it may say much, and read nothing.
        if self.invalid > NONSENSE_IN_A_RUN || self.verdict.is_some() {
            return;
        }
        let is_too_much = self.invalid_in_a_row >= NONSENSE_IN_A_ROW || self.invalid == NONSENSE_IN_A_RUN;
        if is_too_much && !self.stopping {
            self.decide(KillReason::InvalidLines(why.clone()), outputs);
        }
        self.lines.push_back(ToWorker::Error { error: why });
    }

    fn decide(&mut self, verdict: KillReason, outputs: &mut Outputs) {
        self.verdict = Some(verdict.clone());
        outputs.verdict = Some(verdict);
    }
}

/// Describes a refused line for the cause of an ending.
fn refusal(line: &Line<'_>, why: &str) -> String {
    let why = &why[..why.floor_char_boundary(2 * QUOTED_BYTES)];
    let Line::Whole(line) = line else { return format!("the node refused {why}") };
    let quoted = String::from_utf8_lossy(&line[..line.len().min(QUOTED_BYTES)]);
    let rest = if line.len() > QUOTED_BYTES { "…" } else { "" };
    format!("the node refused the line `{}{rest}`: {why}", quoted.trim_end().replace(char::is_control, "\u{fffd}"))
}

/// Cuts an error text to the length that the cluster accepts.
pub(crate) fn shortened(mut error: String) -> String {
    error.truncate(error.floor_char_boundary(MAX_FAILURE));
    error
}

fn not_held(id: &str) -> String {
    let shown: String = id.chars().take(64).collect();
    format!("{shown:?} is not held by this worker")
}

#[cfg(test)]
mod tests;
