//! Batches the messages that several callers send at the same time. The writes that arrive while requests are in
//! progress form the next request.
//!
//! ```text
//!   a permit is free ──► yield ──► take the waiting writes ──► Call::Writes ──► pass each caller its answer
//!   no permit is free ──► wait for the answer, or for a permit that another caller releases
//! ```
//!
//! Each write keeps its own sequence number, so the cluster treats it as before. Batching pays because a request costs
//! far more than a message. Other changes never wait here, so supervision does not queue behind mail.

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

/// The number of batches in progress at once. While the cluster writes one batch, the next one is in transit.
const TURNS: usize = 2;
/// The most writes in one request. Their paths and their refusals then stay far below the size limit of a frame.
const WRITES: usize = 1_024;

/// A shared handle to the writes that wait for a batch.
#[derive(Debug, Clone)]
pub(super) struct WriteBatcher(Arc<BatcherState>);

#[derive(Debug)]
struct BatcherState {
    queue: Mutex<Queue>,
    /// Set once an older node has refused a batch. From then on, writes are sent one at a time.
    singly: AtomicBool,
}

#[derive(Debug)]
struct Queue {
    /// The waiting writes. There are some only while no permit is free, or a caller is collecting a batch.
    waiting: VecDeque<WaitingWrite>,
    free: usize,
    /// Whether a caller holds a permit and has not taken the waiting writes yet.
    gathers: bool,
}

#[derive(Debug)]
struct WaitingWrite {
    write: Write,
    reply: oneshot::Sender<BatchNotice>,
}

/// The notification for a caller that waits.
#[derive(Debug)]
enum BatchNotice {
    /// Another caller's batch included the write, and this is its result.
    Answered(Result<Answer, AttemptFailure>),
    /// The caller must send the next batch itself.
    Turn(SendPermit),
}

/// The right to send one batch. If it is dropped, it goes to the caller that has waited longest.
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
    /// Returns a permit if one is free, and otherwise queues the write.
    fn turn_or_wait(&self, write: &Write) -> Result<SendPermit, oneshot::Receiver<BatchNotice>> {
        let mut queue = lock(&self.0.queue);
        if queue.begin_turn() {
            return Ok(SendPermit { outbox: self.clone(), gathers: true });
        }
        let (reply, told) = oneshot::channel();
        queue.waiting.push_back(WaitingWrite { write: write.clone(), reply });
        Err(told)
    }

    /// Gives a free permit to the caller that has waited longest.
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
            // If that caller has just given up, the permit is dropped again and passes to the next one.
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
    /// Takes as many waiting writes as fit into one request beside `own`.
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
    /// Makes one attempt at a write. A write that sends messages is batched with other waiting ones.
    pub(super) async fn attempt_write(&self, call: &Call, patience: Patience) -> Result<Answer, AttemptFailure> {
        let Some(write) = self.may_go_with_others(call) else { return self.alone(call, patience).await };
        let told = match self.outbox.turn_or_wait(write) {
            Ok(turn) => return self.carry(turn, call, write, patience).await,
            Err(told) => told,
        };
        match timeout_at(patience.latest, told).await {
            Ok(Ok(BatchNotice::Answered(answer))) => answer,
            Ok(Ok(BatchNotice::Turn(turn))) => self.carry(turn, call, write, patience).await,
            // The caller that was sending the batch was cancelled.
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

    /// Sends `own` in one request with the waiting writes that fit, and passes each caller its answer.
    async fn carry(
        &self,
        mut turn: SendPermit,
        call: &Call,
        own: &Write,
        patience: Patience,
    ) -> Result<Answer, AttemptFailure> {
        // The answer to a batch wakes many callers. Yielding lets their next messages join this batch.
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
                    // The caller may have given up.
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

/// Takes the writes from the front that fit into one request beside `own`. Writes whose callers gave up are dropped.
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

/// The number of messages in a write, and their bytes.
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
