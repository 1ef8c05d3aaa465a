//! Dead letters: how a message becomes one, and what operators do with them.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;
use std::time::Duration;

use pando_protocol::ids::{NodeName, Path};
use pando_protocol::mail::{DeathKind, Leftover, Letters, Payload};
use pando_protocol::rejection::Rejection;

use super::blame::Verdict;
use super::context::Mail;
use super::sending::any_mailbox;
use super::sweeps::{CLOSED, Chore};
use super::{
    DeadLetter, ID_OVERHEAD, IDS_KEPT, IDS_KNOWN_FOR, KeptReply, MAIL_REPLIES_KEPT, Mailbox, Message, State, Trouble,
};
use crate::command::EventKind;
use crate::probes::look;
use crate::versions::RULES_3;

/// Most dead letters that one request redrives or purges: with it, no entry of the log takes long.
pub const MOVED_AT_ONCE: usize = 1_000;

impl Mail<'_> {
    /// Sets a message aside, and says so.
    pub(super) fn die(&mut self, at: &Path, number: u64, kind: DeathKind, why: String) {
        let Some(message) = self.mailbox(at).messages.get(number) else { return };
        let id = message.content.shown_id(number);
        let text = format!("message {id} of {at} is a dead letter: {why}");
        self.set_aside(at, number, kind, why);
        self.event(EventKind::MessageDead, at, text);
    }

    /// Sets a message aside, with all its evidence.
    pub(super) fn set_aside(&mut self, at: &Path, number: u64, kind: DeathKind, why: String) {
        let (now, wall) = (self.now(), self.wall);
        self.absolve(at, number, Verdict::Unknown);
        let mailbox = self.mailbox(at);
        let Some(message) = mailbox.take(number) else { return };
        let Message { content, trouble, state: _ } = message;
        if let Some(to) = content.label().asks.clone() {
            mailbox.keep_reply(now, number, to, Err(format!("it is a dead letter: {why}")));
        }
        let trouble = trouble.unwrap_or_default();
        *mailbox.ledger.died.entry(kind).or_default() += 1;
        let letter = DeadLetter { content, trouble, kind, why, at: now, wall };
        mailbox.bytes += letter.weight();
        mailbox.dead.insert(number, Arc::new(letter));
    }

    /// A message leaves for good: it is done, or was purged.
    pub(super) fn end_message(&mut self, at: &Path, number: u64, reply: Result<Option<Payload>, String>) {
        let now = self.now();
        let mailbox = self.mailbox(at);
        let Some(message) = mailbox.take(number) else { return };
        if let Some(to) = message.content.label().asks.clone() {
            mailbox.keep_reply(now, number, to, reply);
        }
        mailbox.remember_id(now, number, message.content.id());
    }

    /// Gives dead letters another life.
    pub fn redrive(&mut self, from: &Path, letters: &Letters, rate: Option<u32>) -> Result<u64, Rejection> {
        let mailbox = any_mailbox(self.cluster, from)?;
        if mailbox.closed.is_some() {
            let why = "was taken out of its tree: apply a spec that has it, then redrive";
            return Err(Rejection::WrongState { path: from.clone(), why: why.into() });
        }
        if !mailbox.sweeps.is_empty() {
            let why = "is being swept: what is done with all that is in it takes a moment, so redrive then";
            return Err(Rejection::WrongState { path: from.clone(), why: why.into() });
        }
        if rate == Some(0) {
            return Err(Rejection::BadRequest("a rate of 0 redrives nothing: say 1 or more a second".into()));
        }
        let chosen = self.chosen(from, letters)?;
        let now = self.now();
        let mailbox = self.mailbox(from);
        for (turn, number) in (0..).zip(&chosen) {
            let state = match rate.filter(|_| turn > 0) {
                Some(rate) => State::Delayed(now + Duration::from_secs(1) * turn / rate),
                None => State::Again,
            };
            mailbox.revive(*number, state);
        }
        let count = chosen.len() as u64;
        if count > 0 {
            let pace = rate.map_or_else(|| "at once".to_owned(), |rate| format!("at {rate} a second"));
            let text = format!("{count} dead letters of {from} were redriven by an operator, {pace}");
            self.event(EventKind::LettersRedriven, from, text);
        }
        self.mail_changed(from);
        Ok(count)
    }

    /// Forgets dead letters.
    pub fn purge_dead(&mut self, from: &Path, letters: &Letters) -> Result<u64, Rejection> {
        let chosen = self.chosen(from, letters)?;
        let now = self.now();
        let mailbox = self.mailbox(from);
        for number in &chosen {
            mailbox.purge_letter(now, *number);
        }
        let count = chosen.len() as u64;
        if count > 0 {
            let text = format!("{count} dead letters of {from} were purged by an operator");
            self.event(EventKind::MailPurged, from, text);
        }
        self.mail_changed(from);
        Ok(count)
    }

    /// Forgets the messages that wait; how many those are.
    pub fn purge_waiting(&mut self, from: &Path) -> Result<u64, Rejection> {
        let count = any_mailbox(self.cluster, from)?.waiting();
        self.mailbox(from).begin_sweep(Chore::PurgeWaiting);
        self.sweep(from);
        self.mail_changed(from);
        Ok(count)
    }

    pub(super) fn purge(&mut self, at: &Path, number: u64) {
        self.absolve(at, number, Verdict::Unknown);
        self.end_message(at, number, Err("it was purged by an operator".into()));
        self.mailbox(at).ledger.purged += 1;
    }

    /// What becomes of a message whose mailbox is closed.
    pub(super) fn leave_over(&mut self, at: &Path, number: u64) {
        match self.mailbox(at).closed {
            Some(Leftover::Purge) => self.purge(at, number),
            Some(Leftover::DeadLetter | Leftover::Refuse) | None => {
                self.die(at, number, DeathKind::Closed, CLOSED.into());
            }
        }
    }

    fn chosen(&self, from: &Path, letters: &Letters) -> Result<Vec<u64>, Rejection> {
        let mailbox = any_mailbox(self.cluster, from)?;
        let mut meant = select(mailbox, letters, 0, self.now());
        let chosen: Vec<u64> = meant.by_ref().take(MOVED_AT_ONCE + 1).collect();
        if chosen.len() > MOVED_AT_ONCE {
            let count = if *letters == Letters::default() {
                mailbox.dead.len().to_string()
            } else if self.cluster.follows(RULES_3) {
                format!("{} or more", chosen.len())
            } else {
                (chosen.len() + meant.count()).to_string()
            };
            let what = format!("{count} dead letters in one request (say which, by cause or age, in several)");
            return Err(Rejection::TooMany { what, limit: MOVED_AT_ONCE as u64 });
        }
        Ok(chosen)
    }
}

/// The numbers of the dead letters that are meant and lie above `after`, in order.
pub fn select<'m>(
    mailbox: &'m Mailbox,
    letters: &'m Letters,
    after: u64,
    now: Duration,
) -> impl Iterator<Item = u64> + 'm {
    // Those that are named are looked up; only a filter looks at all.
    let all = letters.ids.is_empty().then(|| mailbox.dead.range((Excluded(after), Unbounded))).into_iter().flatten();
    let named: BTreeSet<u64> = letters.ids.iter().filter_map(|id| mailbox.number_of(id)).collect();
    let named = named
        .into_iter()
        .filter(move |number| *number > after)
        .filter_map(|number| mailbox.dead.get_key_value(&number));
    all.chain(named)
        .inspect(|_| look())
        .filter(move |(_, letter)| is_meant(letter, letters, now))
        .map(|(number, _)| *number)
}

fn is_meant(letter: &DeadLetter, letters: &Letters, now: Duration) -> bool {
    let Letters { ids: _, cause, worker, older_than, text } = letters;
    let age = now.saturating_sub(letter.at);
    let says = |text: &String| {
        let mut attempts = letter.trouble.attempts.iter();
        letter.why.contains(text) || attempts.any(|one| one.why.contains(text) || one.stderr.contains(text))
    };
    let last = letter.trouble.attempts.last().map(|attempt| &attempt.worker);
    cause.is_none_or(|cause| letter.kind == cause)
        && worker.as_ref().is_none_or(|worker| last == Some(worker))
        && older_than.is_none_or(|least| age >= least)
        && text.as_ref().is_none_or(says)
}

impl Trouble {
    /// Attempts from zero, what happened before is kept.
    fn begin_life(&mut self) {
        self.life += 1;
        (self.undecided, self.node_losses, self.returns) = (0, 0, 0);
        (self.handed, self.guilty, self.accusation) = (false, false, None);
        self.charged = 0;
    }
}

impl Mailbox {
    /// The number of the message with this id, as people see it.
    pub(super) fn number_of(&self, id: &str) -> Option<u64> {
        match id.strip_prefix('#') {
            Some(number) => number.parse().ok().filter(|number| *number <= self.named),
            None => self.ids.get(id).copied(),
        }
    }

    /// A dead letter begins another life.
    pub(super) fn revive(&mut self, number: u64, state: State) {
        let Some(letter) = self.dead.remove(&number) else { return };
        self.bytes -= letter.weight();
        let mut trouble = letter.trouble.as_ref().clone();
        trouble.begin_life();
        self.put(number, Message { content: letter.content.clone(), trouble: Some(Arc::new(trouble)), state });
    }

    fn keep_reply(&mut self, now: Duration, number: u64, to: NodeName, reply: Result<Option<Payload>, String>) {
        let reply = KeptReply { to, reply };
        self.bytes += reply.weight();
        self.replied.insert(number, now);
        // One that was redriven may end twice at one time.
        if let Some(former) = self.replies.insert((now, number), Arc::new(reply)) {
            self.bytes -= former.weight();
        }
        // Replies take the room of messages, and never more than there is: the newest one stays, so that its sender gets it.
        let is_over = |mailbox: &Self| mailbox.bytes > mailbox.spec.max_bytes && mailbox.replies.len() > 1;
        while self.replies.len() > MAIL_REPLIES_KEPT || is_over(self) {
            self.forget_oldest_reply();
        }
    }

    /// Forgets a dead letter for good.
    pub(super) fn purge_letter(&mut self, now: Duration, number: u64) {
        let Some(letter) = self.dead.remove(&number) else { return };
        self.bytes -= letter.weight();
        self.ledger.purged += 1;
        self.remember_id(now, number, letter.content.id());
    }

    pub(super) fn forget_oldest_reply(&mut self) {
        let Some(oldest) = self.replies.get_min().map(|(key, _)| *key) else { return };
        if let Some(reply) = self.replies.remove(&oldest) {
            self.bytes -= reply.weight();
        }
        if self.replied.get(&oldest.1) == Some(&oldest.0) {
            self.replied.remove(&oldest.1);
        }
    }

    /// A message with a producer's id is gone: the id is known for a while.
    fn remember_id(&mut self, now: Duration, number: u64, id: Option<&Arc<str>>) {
        let Some(id) = id else { return };
        self.ended_ids.insert((now, number), id.clone());
        self.id_bytes += id_weight(id);
    }

    /// Forgets the oldest ids as long as they weigh more than that, but for the newest [`IDS_KEPT`].
    pub(super) fn keep_ids_within(&mut self, bytes: u64, now: Duration) {
        while self.id_bytes > bytes && self.ended_ids.len() > IDS_KEPT {
            let is_early = self.ended_ids.get_min().is_some_and(|((at, _), _)| now.saturating_sub(*at) < IDS_KNOWN_FOR);
            self.ledger.ids_forgotten += u64::from(is_early);
            self.forget_oldest_id();
        }
    }

    pub(super) fn forget_oldest_id(&mut self) {
        let Some(oldest) = self.ended_ids.get_min().map(|(key, _)| *key) else { return };
        let Some(id) = self.ended_ids.remove(&oldest) else { return };
        self.id_bytes -= id_weight(&id);
        if self.ids.get(&id) == Some(&oldest.1) {
            self.ids.remove(&id);
        }
    }
}

/// What an id takes of [`IDS_BYTES`](super::IDS_BYTES).
pub(crate) fn id_weight(id: &str) -> u64 {
    id.len() as u64 + ID_OVERHEAD
}

impl KeptReply {
    /// What it counts against bounds of bytes.
    pub fn weight(&self) -> u64 {
        let bytes = match &self.reply {
            Ok(reply) => reply.as_ref().map_or(0, Payload::len),
            Err(why) => why.len(),
        };
        bytes as u64 + pando_protocol::mail::MESSAGE_OVERHEAD
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_for_which_there_is_no_room_are_forgotten_early_and_counted_but_for_the_newest() {
        let (mut mailbox, long_ago, now) = (Mailbox::default(), Duration::ZERO, IDS_KNOWN_FOR);
        for number in 0..IDS_KEPT as u64 + 10 {
            let id: Arc<str> = number.to_string().into();
            mailbox.ids.insert(id.clone(), number);
            mailbox.remember_id(if number < 4 { long_ago } else { now }, number, Some(&id));
        }
        let all = mailbox.id_bytes;
        mailbox.keep_ids_within(all, now);
        assert_eq!((mailbox.ids.len(), mailbox.ledger.ids_forgotten), (IDS_KEPT + 10, 0), "there is room");
        mailbox.keep_ids_within(all - 1, now);
        assert_eq!((mailbox.ids.len(), mailbox.ledger.ids_forgotten), (IDS_KEPT + 9, 0), "its time was over");
        mailbox.keep_ids_within(0, now);
        assert_eq!((mailbox.ids.len(), mailbox.ledger.ids_forgotten), (IDS_KEPT, 6));
        assert_eq!((mailbox.ids.get("9"), mailbox.ids.get("10")), (None, Some(&10)));
        assert_eq!(mailbox.id_bytes, mailbox.ended_ids.values().map(|id| id_weight(id)).sum::<u64>());
    }
}
