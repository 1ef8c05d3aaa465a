//! Waits for the reply to one message, for a child, an HTTP request or a client.

use std::pin::pin;
use std::time::Duration;

use pando_node_host::peer::AwaitedReply;
use pando_protocol::asking::{AskOutcome, AskWatch};
use pando_protocol::message::{Asked, Query};
use pando_protocol::pauses::Pauses;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use super::replies::WATCH_LIMIT;
use crate::Api;

/// The pauses between two reads, if the leader cannot be watched or the sender must learn of failed attempts.
const PAUSES: Pauses = Pauses::growing_by_half(Duration::from_millis(2), Duration::from_millis(250));

impl Api {
    /// Waits until the ask that began at `begun` is over. The caller must have sent the message under the name in `awaited`.
    ///
    /// `read` asks the leader what became of the message, and returns `None` if no leader answers at the moment.
    pub async fn wait_for_reply<E, F>(
        &self,
        awaited: &AwaitedReply,
        begun: Instant,
        mut ask: AskWatch,
        read: impl Fn() -> F,
    ) -> Result<AskOutcome, E>
    where
        F: Future<Output = Result<Option<Asked>, E>>,
    {
        let deadline = begun + ask.timeout();
        let mut pauses = PAUSES;
        let mut ended = pin!(self.replies.ended(awaited.clone()));
        loop {
            let next_read = deadline.min(Instant::now() + pauses.next_pause());
            // The watch reports only the end of a message, and not its attempts.
            let until = if ask.fails_fast() { next_read } else { deadline };
            let watched = timeout_at(until, ended.as_mut()).await;
            if watched.is_ok() {
                ended.set(self.replies.ended(awaited.clone()));
            }
            let asked = match watched {
                Ok(Some(asked)) => Some(asked),
                Ok(None) | Err(_) => read().await?,
            };
            if let Some(outcome) = ask.judge(begun.elapsed(), asked) {
                return Ok(outcome);
            }
            sleep_until(next_read).await;
        }
    }

    /// Does the waiting of a [`Query::AwaitReply`], and then replaces it with the plain query.
    pub(crate) async fn hold_until_ended(&self, query: &mut Query) {
        let Query::AwaitReply { of, number, by, within } = query.clone() else {
            return;
        };
        if let Ok(_permit) = self.replies.held_queries.try_acquire() {
            let awaited = AwaitedReply {
                of: of.clone(),
                number,
                by: by.clone(),
            };
            _ = timeout(within.min(WATCH_LIMIT), self.replies.ended(awaited)).await;
        }
        *query = Query::Asked { of, number, by };
    }
}
