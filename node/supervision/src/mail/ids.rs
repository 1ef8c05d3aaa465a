//! The ids of messages. A mailbox remembers them for a while, so that a repeated send is accepted only once.

use std::sync::Arc;
use std::time::Duration;

use super::{ID_OVERHEAD, IDS_KEPT, IDS_KNOWN_FOR, Mailbox};

impl Mailbox {
    /// The number of the message with this id, as people see it.
    pub(super) fn number_of(&self, id: &str) -> Option<u64> {
        match id.strip_prefix('#') {
            Some(number) => number.parse().ok().filter(|number| *number <= self.named),
            None => self.ids.get(id).copied(),
        }
    }

    /// A message with a producer's id is gone: the id is known for a while.
    pub(super) fn remember_id(&mut self, now: Duration, number: u64, id: Option<&Arc<str>>) {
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
