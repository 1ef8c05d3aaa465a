//! Stores the replies that a mailbox stores until the senders that asked have fetched them.

use std::sync::Arc;
use std::time::Duration;

use pando_protocol::ids::NodeName;
use pando_protocol::mail::Payload;

use super::{MAIL_REPLIES_KEPT, Mailbox, StoredReply};

/// A full mailbox tries to keep a reply for at least this long, so that the sender can fetch it. That usually takes
/// milliseconds, but this time also covers a change of leader.
const TIME_TO_FETCH: Duration = Duration::from_secs(5);

impl Mailbox {
    pub(super) fn keep_reply(
        &mut self,
        now: Duration,
        number: u64,
        to: NodeName,
        reply: Result<Option<Payload>, String>,
        spares_recent: bool,
    ) {
        let reply = StoredReply { to, reply };
        self.bytes += reply.weight();
        self.replied.insert(number, now);
        // Replies are stored by cluster time and message number. Both can be the same for two replies, if a message
        // becomes a dead letter, is redriven and ends again before the clock advances. The new reply then replaces the
        // earlier one, whose bytes must be subtracted.
        if let Some(former) = self.replies.insert((now, number), Arc::new(reply)) {
            self.bytes -= former.weight();
        }
        // Replies count against `max_bytes`, so the oldest are dropped above that limit. The newest always stays, so
        // that its sender can fetch it.
        let is_over = |mailbox: &Self| mailbox.bytes > mailbox.spec.max_bytes && mailbox.replies.len() > 1;
        while self.replies.len() > MAIL_REPLIES_KEPT || (is_over(self) && !(spares_recent && self.spares_replies(now)))
        {
            self.forget_oldest_reply();
        }
    }

    /// Whether to keep the replies although the mailbox exceeds `max_bytes`. They stay if even the oldest is recent,
    /// and together they take at most a quarter of that limit.
    ///
    /// Follow-up messages and the state of keys can keep a mailbox above `max_bytes` for long. Without this exception,
    /// each new reply would then evict the previous one before its sender could fetch it.
    fn spares_replies(&self, now: Duration) -> bool {
        self.replies
            .get_min()
            .is_some_and(|((at, _), _)| now < *at + TIME_TO_FETCH)
            && self.replies.values().map(|reply| reply.weight()).sum::<u64>() <= self.spec.max_bytes / 4
    }

    pub(super) fn forget_oldest_reply(&mut self) {
        let Some(oldest) = self.replies.get_min().map(|(key, _)| *key) else {
            return;
        };
        if let Some(reply) = self.replies.remove(&oldest) {
            self.bytes -= reply.weight();
        }
        if self.replied.get(&oldest.1) == Some(&oldest.0) {
            self.replied.remove(&oldest.1);
        }
    }
}

impl StoredReply {
    /// The number of bytes that this reply counts against `max_bytes` and against the byte limit of the cluster.
    pub fn weight(&self) -> u64 {
        let bytes = match &self.reply {
            Ok(reply) => reply.as_ref().map_or(0, Payload::len),
            Err(why) => why.len(),
        };
        bytes as u64 + pando_protocol::mail::MESSAGE_OVERHEAD
    }
}
