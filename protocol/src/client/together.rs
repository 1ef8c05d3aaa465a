//! Messages that several callers send at the same time travel together: what gathers while requests are under way makes the next one.
//!
//! ```text
//!   a turn is free ──► lets others come ──► takes all that wait along ──► Call::Writes ──► to each its own answer
//!   none is        ──► waits: for its answer, or for the turn that another one passes on
//! ```
//!
//! Each write keeps its own number, so nothing changes for the cluster; a request costs far more than a message. What is no message
//! never waits here: supervision does not queue behind mail.

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use tokio::sync::oneshot;
use tokio::task::yield_now;
use tokio::time::timeout_at;

use super::patience::Patience;
use super::{AttemptFailure, Client, lock};
use crate::types::mail::{MAX_BATCH, MAX_BATCH_BYTES, NewMessage};
use crate::types::message::{Answer, Call, Reply, Write};
use crate::types::operation::Operation;
use crate::types::rejection::Rejection;

/// Requests with messages that are under way at once: while the cluster writes one, the next one is on its way.
const TURNS: usize = 2;
/// Most writes in one request: neither their paths nor a reason for each that is refused come near the bound of a frame.
const WRITES: usize = 1_024;

/// What waits for a request. A handle.
#[derive(Debug, Clone)]
pub(super) struct WriteBatcher(Arc<BatcherState>);

#[derive(Debug)]
struct BatcherState {
    queue: Mutex<Queue>,
    /// Whether a node answered that it takes one write at a time: an older one.
    singly: AtomicBool,
}

#[derive(Debug)]
struct Queue {
    /// Only while no turn is free, or somebody gathers.
    waiting: VecDeque<WaitingWrite>,
    free: usize,
    /// Whether somebody has a turn and has not taken along yet what waits.
    gathers: bool,
}

#[derive(Debug)]
struct WaitingWrite {
    write: Write,
    reply: oneshot::Sender<BatchNotice>,
}

/// What is told to whoever waits.
#[derive(Debug)]
enum BatchNotice {
    /// Another one's request carried the write, and this became of it.
    Answered(Result<Answer, AttemptFailure>),
    /// The next request is its own, with what waits.
    Turn(SendPermit),
}

/// The right to send one request. Dropped, it goes to who waits longest.
#[derive(Debug)]
struct SendPermit {
    outbox: WriteBatcher,
    gathers: bool,
}

impl Default for WriteBatcher {
    fn default() -> Self {
        let queue = Mutex::new(Queue { waiting: VecDeque::new(), free: TURNS, gathers: false });
        Self(Arc::new(BatcherState { queue, singly: AtomicBool::new(false) }))
    }
}

impl WriteBatcher {
    /// A turn where one is free, or else a place among those who wait.
    fn turn_or_wait(&self, write: &Write) -> Result<SendPermit, oneshot::Receiver<BatchNotice>> {
        let mut queue = lock(&self.0.queue);
        if queue.begin_turn() {
            return Ok(SendPermit { outbox: self.clone(), gathers: true });
        }
        let (reply, told) = oneshot::channel();
        queue.waiting.push_back(WaitingWrite { write: write.clone(), reply });
        Err(told)
    }

    /// Gives a free turn to who waits longest.
    fn pass_on(&self) {
        let next = {
            let mut queue = lock(&self.0.queue);
            while queue.waiting.front().is_some_and(|next| next.reply.is_closed()) {
                queue.waiting.pop_front();
            }
            if queue.waiting.is_empty() || !queue.begin_turn() {
                return;
            }
            queue.waiting.pop_front()
        };
        if let Some(next) = next {
            // Where its caller gives up just now, the turn is dropped again, and goes on to the next.
            _ = next.reply.send(BatchNotice::Turn(SendPermit { outbox: self.clone(), gathers: true }));
        }
    }
}

impl Queue {
    fn begin_turn(&mut self) -> bool {
        let may = self.free > 0 && !self.gathers;
        if may {
            self.free -= 1;
            self.gathers = true;
        }
        may
    }
}

impl SendPermit {
    /// What waits, as much as goes into one request beside `own`.
    fn take_along(&mut self, own: &Write) -> Vec<WaitingWrite> {
        let taken = {
            let mut queue = lock(&self.outbox.0.queue);
            (queue.gathers, self.gathers) = (false, false);
            take_fitting(own, &mut queue.waiting)
        };
        self.outbox.pass_on();
        taken
    }
}

impl Drop for SendPermit {
    fn drop(&mut self) {
        {
            let mut queue = lock(&self.outbox.0.queue);
            queue.free += 1;
            queue.gathers &= !self.gathers;
        }
        self.outbox.pass_on();
    }
}

impl Client {
    /// Asks for a write once, with others that wait where it brings messages.
    pub(super) async fn attempt_write(&self, call: &Call, patience: Patience) -> Result<Answer, AttemptFailure> {
        let Some(write) = self.may_go_with_others(call) else { return self.alone(call, patience).await };
        let told = match self.outbox.turn_or_wait(write) {
            Ok(turn) => return self.carry(turn, call, write, patience).await,
            Err(told) => told,
        };
        match timeout_at(patience.latest, told).await {
            Ok(Ok(BatchNotice::Answered(answer))) => answer,
            Ok(Ok(BatchNotice::Turn(turn))) => self.carry(turn, call, write, patience).await,
            // Whoever carried it was given up on the way.
            Ok(Err(_)) => Err(self.given_up()),
            Err(_) => Err(AttemptFailure::Late { endpoint: self.next_endpoint().to_owned() }),
        }
    }

    fn may_go_with_others<'c>(&self, call: &'c Call) -> Option<&'c Write> {
        let Call::Write(write) = call else { return None };
        let is_mail = matches!(write.change.operation(), Operation::Send { when: None, .. });
        (is_mail && !self.outbox.0.singly.load(Ordering::Relaxed)).then_some(write)
    }

    async fn alone(&self, call: &Call, patience: Patience) -> Result<Answer, AttemptFailure> {
        self.attempt(call, patience, &BTreeSet::new()).await.map(|(_, answer)| answer)
    }

    /// Takes along what waits, as much as a request may have, and tells each its own answer.
    async fn carry(
        &self,
        mut turn: SendPermit,
        call: &Call,
        own: &Write,
        patience: Patience,
    ) -> Result<Answer, AttemptFailure> {
        // An answer to many wakes them all: those who are about to send the next message come along.
        yield_now().await;
        let others = turn.take_along(own);
        if others.is_empty() {
            return self.alone(call, patience).await;
        }
        let (mut writes, mut replies) = (vec![own.clone()], Vec::with_capacity(others.len()));
        for WaitingWrite { write, reply } in others {
            writes.push(write);
            replies.push(reply);
        }
        let failure = match self.alone(&Call::Writes(writes), patience).await {
            Ok(Ok(Reply::Written(answers))) if answers.len() == replies.len() + 1 => {
                let mut answers = answers.into_iter().map(|answer| Ok(answer.map(Reply::Changed)));
                let first = answers.next().unwrap_or_else(|| Err(self.given_up()));
                for (reply, answer) in replies.into_iter().zip(answers) {
                    // Whoever sent it may not care any more.
                    _ = reply.send(BatchNotice::Answered(answer));
                }
                return first;
            }
            Ok(Err(Rejection::BadRequest(why))) => {
                self.outbox.0.singly.store(true, Ordering::Relaxed);
                Err(AttemptFailure::Lost { endpoint: self.next_endpoint().to_owned(), why, may_be_done: false })
            }
            Ok(Ok(other)) => {
                let why = format!("writes were answered with something else: {other:?}");
                Err(AttemptFailure::Protocol { endpoint: self.next_endpoint().to_owned(), why })
            }
            refused_or_lost => refused_or_lost,
        };
        for reply in replies {
            _ = reply.send(BatchNotice::Answered(failure.clone()));
        }
        failure
    }

    fn given_up(&self) -> AttemptFailure {
        let why = "the request was part of a batch whose sender gave up".to_owned();
        AttemptFailure::Lost { endpoint: self.next_endpoint().to_owned(), why, may_be_done: true }
    }
}

/// Those at the front that one request may have beside `own`; without those whose callers gave up.
fn take_fitting(own: &Write, waiting: &mut VecDeque<WaitingWrite>) -> Vec<WaitingWrite> {
    let (mut messages, mut bytes) = size(own);
    let mut taken = Vec::new();
    while taken.len() < WRITES - 1
        && let Some(next) = waiting.pop_front()
    {
        if next.reply.is_closed() {
            continue;
        }
        let (more, larger) = size(&next.write);
        (messages, bytes) = (messages + more, bytes + larger);
        if messages > MAX_BATCH || bytes > MAX_BATCH_BYTES as u64 {
            waiting.push_front(next);
            break;
        }
        taken.push(next);
    }
    taken
}

/// How many messages a write brings, and their bytes.
fn size(write: &Write) -> (usize, u64) {
    let Operation::Send { messages, .. } = write.change.operation() else { return (0, 0) };
    (messages.len(), messages.iter().map(NewMessage::weight).sum())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::ids::ClientId;
    use crate::types::message::Change;

    #[test]
    fn a_turn_goes_to_who_waits_longest_and_nobody_else_is_woken() {
        let change =
            Change::Send { to: "/shop/orders".parse().unwrap(), messages: vec![NewMessage::of("x")], asks: None };
        let write = Write { client: ClientId(1), sequence: 1, lowest_unanswered: 1, change, by: None };
        let outbox = WriteBatcher::default();
        let wait = || outbox.turn_or_wait(&write).expect_err("no turn is free, or somebody gathers");
        let mut first = outbox.turn_or_wait(&write).unwrap();
        let mut carried = wait();
        assert_eq!(first.take_along(&write).len(), 1, "it came while the first one gathered");
        assert!(matches!(carried.try_recv(), Err(oneshot::error::TryRecvError::Closed)), "its request was given up");

        let second = outbox.turn_or_wait(&write).expect("the second turn");
        let (gave_up, mut third, mut fourth) = (wait(), wait(), wait());
        drop(gave_up);
        drop(second);
        let Ok(BatchNotice::Turn(turn)) = third.try_recv() else { panic!("it waited longest") };
        drop(first);
        assert!(fourth.try_recv().is_err(), "it goes along with the third");
        drop(turn);
        assert!(matches!(fourth.try_recv(), Ok(BatchNotice::Turn(_))), "the third gave up before it took it along");
        let queue = lock(&outbox.0.queue);
        assert_eq!((queue.free, queue.gathers, queue.waiting.len()), (TURNS, false, 0));
    }
}
