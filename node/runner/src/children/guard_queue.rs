//! Queues the messages for the guard, and decides their order.
//!
//! Starts wait behind all other messages, and the guard gets only a few of them at a time. Hundreds of them would
//! fill the guard's socket, and a renewal of the lease would have to wait behind them.
//!
//! It is safe for a message to overtake a queued start. Usually it concerns another run. If it ends the session, the
//! guard refuses the start later. A stop or kill of the same run never overtakes, because [`GuardQueue::withdraw`]
//! removes the start instead.

use std::collections::{BTreeSet, VecDeque};
use std::os::fd::OwnedFd;

use pando_node_guard::messages::{RunId, ToGuard};
use pando_node_guard::socket::Parcel;
use pando_protocol::ids::SessionId;

/// The most start orders that the guard may have received but not answered. Further starts wait in this queue.
///
/// The number is high enough to keep two cores busy. It must also be low, so that a burst of starts leaves processor
/// time for the lease, and so that the node can still give back the starts that wait.
const STARTS_AT_ONCE: usize = 16;

/// The messages that wait to be sent to the guard.
#[derive(Debug, Default)]
pub struct GuardQueue {
    parcels: VecDeque<(Option<Replaced>, Parcel)>,
    starts: VecDeque<(RunId, Parcel)>,
    /// The starts that were sent to the guard and are not answered yet.
    starting: BTreeSet<RunId>,
}

/// A kind of message that replaces a queued one of the same kind, so that a guard that does not read cannot make the
/// queue grow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Replaced {
    /// A lease renewal of this session. It replaces a queued older renewal in place, and does not go to the end of the
    /// queue. Otherwise the messages behind the older one could reach the guard before their session is renewed.
    Renewal(SessionId),
    /// A ping. The older ping is removed and the new one goes to the end of the queue, because its answer must prove
    /// that the guard has handled all earlier messages.
    Call,
}

impl GuardQueue {
    /// Queues a message with its descriptors. Renewals and pings replace older ones that still wait. Fails if the
    /// message is too large.
    pub fn push(&mut self, message: &ToGuard, descriptors: Vec<OwnedFd>) -> Result<(), String> {
        let parcel = Parcel::with(message, descriptors).map_err(|error| error.to_string())?;
        if let ToGuard::Start(order) = message {
            self.starts.push_back((order.run, parcel));
            return Ok(());
        }
        let tag = match message {
            ToGuard::Renew { session, .. } => Some(Replaced::Renewal(*session)),
            ToGuard::Call { .. } => Some(Replaced::Call),
            _ => None,
        };
        if tag == Some(Replaced::Call) {
            self.parcels.retain(|(waiting, _)| *waiting != tag);
        }
        match self
            .parcels
            .iter_mut()
            .find(|(waiting, _)| tag.is_some() && *waiting == tag)
        {
            Some(waiting) => waiting.1 = parcel,
            None => self.parcels.push_back((tag, parcel)),
        }
        Ok(())
    }

    /// Queues a message of a kind that is always small and has no descriptors.
    pub fn push_small(&mut self, message: &ToGuard) {
        if let Err(error) = self.push(message, Vec::new()) {
            tracing::error!(word = ?message, error, "a message for the guard cannot be written");
        }
    }

    /// Whether all messages were sent.
    pub fn is_empty(&self) -> bool {
        self.parcels.is_empty() && self.starts.is_empty()
    }

    /// The next parcel to send.
    pub fn front(&self) -> Option<&Parcel> {
        let start = || {
            if self.starting.len() >= STARTS_AT_ONCE {
                return None;
            }
            self.starts.front().map(|(_, parcel)| parcel)
        };
        self.parcels.front().map(|(_, parcel)| parcel).or_else(start)
    }

    /// Removes the message that [`Self::front`] returned, after it was sent.
    pub fn sent(&mut self) {
        if self.parcels.pop_front().is_some() {
            return;
        }
        if let Some((run, _)) = self.starts.pop_front() {
            self.starting.insert(run);
        }
    }

    /// Notes that the guard has reported the result of a start, or the end of that run.
    pub fn start_answered(&mut self, run: RunId) {
        self.starting.remove(&run);
    }

    /// Removes a start from the queue. Returns false if it was already sent, or was never queued.
    pub fn withdraw(&mut self, run: RunId) -> bool {
        let before = self.starts.len();
        self.starts.retain(|(waiting, _)| *waiting != run);
        self.starts.len() < before
    }

    /// Drops all queued messages, because the guard is gone.
    pub fn clear(&mut self) {
        self.parcels.clear();
        self.starts.clear();
    }
}

#[cfg(test)]
mod tests {
    use pando_node_guard::messages::{Outlives, StartOrder};
    use pando_protocol::ids::Incarnation;

    use super::*;

    fn run(number: u64) -> RunId {
        RunId {
            incarnation: Incarnation(number),
            probe: 0,
        }
    }

    fn with_starts(count: u64) -> GuardQueue {
        let mut outbox = GuardQueue::default();
        for number in 1..=count {
            let order = StartOrder {
                run: run(number),
                session: SessionId(1),
                command: vec!["true".into()],
                environment: Vec::new(),
                folder: Vec::new(),
                make_folder: false,
                confinement: Box::default(),
                outlives: Outlives::Never,
                not_before: None,
            };
            outbox.push(&ToGuard::Start(order), Vec::new()).unwrap();
        }
        outbox
    }

    /// Sends all messages that may be sent now, and returns their number.
    fn send(outbox: &mut GuardQueue) -> usize {
        let mut sent = 0;
        while outbox.front().is_some() {
            outbox.sent();
            sent += 1;
        }
        sent
    }

    #[test]
    fn a_ping_to_the_guard_overtakes_hundreds_of_queued_starts() {
        let mut outbox = with_starts(300);
        assert_eq!(send(&mut outbox), STARTS_AT_ONCE);
        outbox.push_small(&ToGuard::Call { number: 1 });
        assert_eq!(send(&mut outbox), 1, "the call, and no start until one is answered");
        outbox.start_answered(run(1));
        outbox.start_answered(run(1));
        assert_eq!(send(&mut outbox), 1);
        (2..=300).for_each(|number| {
            outbox.start_answered(run(number));
            send(&mut outbox);
        });
        assert!(outbox.starts.is_empty() && outbox.starting.is_empty());
    }

    #[test]
    fn a_start_can_be_taken_back_until_the_guard_has_it() {
        let mut outbox = with_starts(STARTS_AT_ONCE as u64 + 1);
        send(&mut outbox);
        assert!(!outbox.withdraw(run(1)), "the guard has it");
        let last = run(STARTS_AT_ONCE as u64 + 1);
        assert!(outbox.withdraw(last) && !outbox.withdraw(last));
        outbox.start_answered(run(1));
        assert_eq!(send(&mut outbox), 0);
    }
}
