//! Passes each delivery to its worker once, and reports the workers' results (*settlements*) in batches.
//!
//! The next batch grows while the last one is unconfirmed. A busy node therefore sends few messages, and an idle node
//! delays none. If too many bytes are unconfirmed, because there is no leader or the link is slow, the runner stops
//! reading from its workers. Their results then wait in their sockets, and none is lost.

use std::collections::VecDeque;

use pando_node_guard::BootTime;
use pando_protocol::added::KEYS;
use pando_protocol::ids::Incarnation;
use pando_protocol::mail::{Hand, Settlement, Word};
use pando_protocol::session::Observation;

use super::{HeldSession, Runner, SessionState};
use crate::messages::{ChildOrder, Processes};
use crate::voters::Voters;
use crate::worker::state::shortened;

/// The most settlements in one observation.
const BATCH: usize = 1_000;
/// The most bytes of replies and errors in one observation, unless a single settlement is larger. Even the largest
/// settlement fills only half of a frame.
const BATCH_BYTES: usize = 1 << 20;

/// Above this many unconfirmed bytes, the runner stops reading from its workers until half are confirmed. Results that
/// it has already read can exceed the limit.
const MOST_UNCONFIRMED: usize = 4 << 20;

/// The deliveries and settlements of one session.
#[derive(Debug, Default)]
pub(super) struct SessionMail {
    /// The number of the newest delivery that was passed on. Deliveries arrive in order, and a new leader may repeat
    /// them.
    newest: u64,
    /// The settlements that have not been sent yet, in order.
    gathered: VecDeque<Settlement>,
    /// The size of `gathered` in bytes.
    bytes: usize,
    /// The observation number of the newest batch.
    last_batch: u64,
    /// The number and size of each unconfirmed batch, in order.
    unconfirmed_batches: VecDeque<(u64, usize)>,
    /// The total size of the unconfirmed batches.
    unconfirmed_bytes: usize,
    /// Whether reading from the workers is paused.
    holds_workers: bool,
    /// The version of the rules that the cluster uses. It is 0 until a leader has named it, which old leaders never do.
    rules: u32,
}

impl SessionMail {
    /// Filters out the deliveries that were passed on before.
    pub(super) fn fresh(&mut self, mut hands: Vec<Hand>) -> Vec<Hand> {
        hands.retain(|hand| {
            let is_fresh = hand.number > self.newest;
            self.newest = self.newest.max(hand.number);
            is_fresh
        });
        hands
    }

    /// Notes the version of the rules. The cluster's version never falls, but a former leader may still report an older
    /// one.
    pub(super) fn learn_rules(&mut self, rules: u32) {
        self.rules = self.rules.max(rules);
    }

    /// The number of the newest delivery that has arrived.
    pub(super) fn newest(&self) -> u64 {
        self.newest
    }

    /// Notes that the cluster has applied the observations up to `through`.
    pub(super) fn applied(&mut self, through: u64) {
        while let Some((_, bytes)) = self.unconfirmed_batches.pop_front_if(|(number, _)| *number <= through) {
            self.unconfirmed_bytes -= bytes;
        }
        debug_assert!(
            !self.unconfirmed_batches.is_empty() || self.unconfirmed_bytes == 0,
            "workers could stay paused for ever"
        );
    }

    /// Decides whether reading from the workers must pause. Returns the decision only if it has changed.
    pub(super) fn holds_workers(&mut self) -> Option<bool> {
        let most = if self.holds_workers { MOST_UNCONFIRMED / 2 } else { MOST_UNCONFIRMED };
        let holds = self.bytes + self.unconfirmed_bytes > most;
        (std::mem::replace(&mut self.holds_workers, holds) != holds).then_some(holds)
    }

    /// Whether reading from the workers is paused.
    pub(super) fn is_holding_workers(&self) -> bool {
        self.holds_workers
    }

    fn gather(&mut self, mut settlements: Vec<Settlement>) {
        if self.rules < KEYS.since {
            settlements.iter_mut().for_each(|settlement| fit_to_old_rules(&mut settlement.word));
        }
        self.bytes += settlements.iter().map(Settlement::weight).sum::<usize>();
        self.gathered.extend(settlements);
    }

    fn is_full(&self) -> bool {
        self.gathered.len() >= BATCH || self.bytes >= BATCH_BYTES
    }

    /// Takes the oldest settlements, as many as fit into a batch. The first one always fits.
    fn take(&mut self) -> Vec<Settlement> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while let Some(next) = self.gathered.front().map(Settlement::weight) {
            if batch.len() == BATCH || (bytes + next > BATCH_BYTES && !batch.is_empty()) {
                break;
            }
            bytes += next;
            batch.extend(self.gathered.pop_front());
        }
        self.bytes -= bytes;
        batch
    }
}

/// Replaces a result that older voters could not read with a plain failure.
fn fit_to_old_rules(result: &mut Word) {
    let error = match result {
        Word::DoneWith(_) => {
            format!("state and follow-ups need the rules of version {}: upgrade all nodes", KEYS.since)
        }
        Word::RetryAfter { error, .. } => {
            format!("the usual delay applies, because a chosen one needs the rules of version {}; {error}", KEYS.since)
        }
        Word::Done { .. } | Word::Failed { .. } | Word::Rejected { .. } | Word::Returned | Word::Untouched => return,
    };
    *result = Word::Failed { error: shortened(error) };
}

impl<P: Processes> Runner<P> {
    /// Queues the settlements of a worker for the leader. They are dropped if the worker's session is over.
    pub(super) fn settled(&mut self, incarnation: Incarnation, settlements: Vec<Settlement>) {
        let now = self.processes.now();
        let SessionState::Held(session) = &mut self.state else { return };
        if session.runs.is_alive(incarnation) {
            session.mail.gather(settlements);
            session.send_settlements(&self.voters, now);
            if let Some(holds) = session.mail.holds_workers() {
                self.processes.order(ChildOrder::HoldWorkers(holds));
            }
        }
    }

    /// Sends all settlements, even if earlier batches are unconfirmed.
    pub(super) fn flush_settlements(&mut self) {
        let now = self.processes.now();
        let SessionState::Held(session) = &mut self.state else { return };
        while !session.mail.gathered.is_empty() {
            session.send_batch(&self.voters, now);
        }
    }
}

impl HeldSession {
    /// Sends a batch if it is full, or if all earlier batches are confirmed.
    pub(super) fn send_settlements(&mut self, voters: &Voters, now: BootTime) {
        while !self.mail.gathered.is_empty() && (self.mail.is_full() || !self.outbox.holds(self.mail.last_batch)) {
            self.send_batch(voters, now);
        }
    }

    fn send_batch(&mut self, voters: &Voters, now: BootTime) {
        let batch = self.mail.take();
        let bytes = batch.iter().map(Settlement::weight).sum();
        self.mail.last_batch = self.observe(voters, now, Observation::Settled(batch));
        self.mail.unconfirmed_batches.push_back((self.mail.last_batch, bytes));
        self.mail.unconfirmed_bytes += bytes;
    }
}
