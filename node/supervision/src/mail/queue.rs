//! The queues in which messages wait.

use std::sync::Arc;
use std::time::Duration;

use pando_protocol::ids::Path;

use super::{Content, Mailbox, Message, Queues, State, Trouble, Worker};

impl Queues {
    fn insert(&mut self, number: u64, state: State) {
        match state {
            State::Fresh => _ = self.fresh.insert(number),
            State::Again => _ = self.again.insert(number),
            State::Risky => _ = self.risky.insert(number),
            State::Suspect => _ = self.suspects.insert(number),
            State::Delayed(until) => _ = self.delayed.insert((until, number)),
            State::Undecided => _ = self.undecided.insert(number),
            State::Held(_) => {}
        }
    }

    fn remove(&mut self, number: u64, state: State) {
        match state {
            State::Fresh => _ = self.fresh.remove(number),
            State::Again => _ = self.again.remove(number),
            State::Risky => _ = self.risky.remove(number),
            State::Suspect => _ = self.suspects.remove(number),
            State::Delayed(until) => _ = self.delayed.remove(&(until, number)),
            State::Undecided => _ = self.undecided.remove(number),
            State::Held(_) => {}
        }
    }
}

impl Mailbox {
    /// Puts a message into the queue for the first time.
    pub(super) fn enqueue(&mut self, number: u64, content: Content) {
        self.put(number, Message { content, trouble: None, state: State::Fresh });
        self.ledger.enqueued += 1;
    }

    /// Puts a new message in, where it is to stand.
    pub(super) fn put(&mut self, number: u64, message: Message) {
        self.bytes += message.weight();
        self.queues.insert(number, message.state);
        self.messages.insert(number, message);
    }

    /// Takes back a message from a snapshot, which counted it already.
    pub fn take_back(&mut self, number: u64, message: Message) {
        self.ids.extend(message.content.id().cloned().map(|id| (id, number)));
        self.queues.insert(number, message.state);
        self.messages.insert(number, message);
    }

    /// Takes a message out, wherever it stands.
    pub(super) fn take(&mut self, number: u64) -> Option<Message> {
        let message = self.messages.remove(number)?;
        self.queues.remove(number, message.state);
        self.risky.remove(&number);
        self.bytes -= message.weight();
        Some(message)
    }

    /// Moves a message to where `state` says.
    pub(super) fn move_to(&mut self, number: u64, state: State) {
        let Some(message) = self.messages.get_mut(number) else { return };
        self.queues.remove(number, message.state);
        self.queues.insert(number, state);
        message.state = state;
        if !matches!(state, State::Held(_)) {
            self.risky.remove(&number);
        }
    }

    /// Where a message that nobody holds is to stand; `after` is the end of its retry delay.
    /// From `trial_at` node losses on, it is tried alone on a node.
    pub(super) fn place_of(&self, number: u64, message: &Message, after: Option<Duration>, trial_at: u32) -> State {
        let Some(trouble) = &message.trouble else { return State::Fresh };
        if self.spec.max_attempts.are_spent(self.counted(number, trouble)) {
            return State::Undecided;
        }
        match after {
            Some(until) => State::Delayed(until),
            None if trouble.node_losses >= trial_at => State::Risky,
            None if trouble.accusation.is_some() => State::Suspect,
            None if trouble.accused || trouble.life > 1 => State::Again,
            None => State::Fresh,
        }
    }

    /// Attempts that count toward the limit of a message. What it did to a worker that is taken for sick does not, as long as that is.
    pub(super) fn counted(&self, number: u64, trouble: &Trouble) -> u32 {
        if trouble.undecided == 0 {
            return trouble.charged;
        }
        let crashes = self.crashes_on(number, trouble.life).filter(|(_, worker, _)| !worker.sick);
        trouble.charged + crashes.map(|(.., crashes)| crashes).sum::<u32>()
    }

    /// The workers that crashed on a message since they last succeeded, and how often without anybody who paid.
    pub(super) fn crashes_on(&self, number: u64, life: u32) -> impl Iterator<Item = (&Path, &Worker, u32)> {
        let workers = self.streaks.iter().filter_map(|path| Some((path, self.workers.get(path)?.as_ref())));
        workers.filter_map(move |(path, worker)| Some((path, worker, worker.crashes_on(number, life)?)))
    }

    /// Changes what a message went through. Only called with messages that are there.
    pub(super) fn trouble<T>(&mut self, number: u64, change: impl FnOnce(&mut Trouble) -> T) -> Option<T> {
        let message = self.messages.get_mut(number)?;
        self.bytes -= message.weight();
        let result = change(Arc::make_mut(message.trouble.get_or_insert_default()));
        self.bytes += message.weight();
        Some(result)
    }
}
