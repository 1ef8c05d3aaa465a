//! Waits for the reply to a child's message.

use std::sync::Arc;
use std::time::Duration;

use pando_node_host::peer::AwaitedReply;
use pando_node_host::threads::Pool;
use pando_protocol::child::{AskOptions, ErrorKind, Response, SendError};
use pando_protocol::ids::Path;
use pando_protocol::message::{Asked, Call, Found, Freshness, Query, Reply};
use pando_protocol::{human, sentences};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::outbox::{Outbox, Queued};
use crate::mismatch;

/// The write and the first read have at least this long, however short the timeout is.
const SHORTEST_CALL: Duration = Duration::from_secs(1);
/// A later read may exceed the timeout by this time. It is shorter than the time that an ask leaves to its handler.
const OVERTIME: Duration = Duration::from_millis(200);
/// If the leader cannot be watched, the pauses between two reads grow from the first of these to the second.
const SHORTEST_PAUSE: Duration = Duration::from_millis(2);
const LONGEST_PAUSE: Duration = Duration::from_millis(250);

/// Waits until a queued message is accepted and has ended.
pub(super) async fn ask(
    outbox: Arc<Outbox>,
    of: Path,
    queued: Queued,
    options: AskOptions,
) -> Result<Response, SendError> {
    let AskOptions { timeout, fail_fast, .. } = options;
    let begun = Instant::now();
    let deadline = begun + timeout;
    let taken = timeout_at(deadline.max(begun + SHORTEST_CALL), queued.outcome()).await.map_err(|_| {
        let waited = human::duration(begun.elapsed());
        ErrorKind::Unavailable.because(format!(
            "{of} did not accept the message within {waited}: it may or may not have been sent; use an id to ask again safely"
        ))
    })??;
    let id = taken.accepted.ids.concat();
    let awaited = AwaitedReply {
        of,
        number: taken.number,
        by: outbox.reply_name.clone(),
    };
    // Attempts that ended before this request do not count for `fail_fast`.
    let mut tolerated = (taken.accepted.duplicates == 0).then_some(0);
    let mut pause = SHORTEST_PAUSE;
    let mut seen = None;
    let first_read_ends = Instant::now() + SHORTEST_CALL;
    let (kind, why) = loop {
        // The watch reports only the end of a message, and not its attempts.
        let watched = match fail_fast {
            true => None,
            false => timeout_at(deadline, outbox.state.replies.ended(awaited.clone()))
                .await
                .ok()
                .flatten(),
        };
        let asked = match watched {
            Some(asked) => Some(asked),
            None => {
                let limit = first_read_ends.max(deadline + OVERTIME);
                // This has a task of its own, so that a child which does not read holds none of the node's memory for reads.
                let fetching = Pool::Work.run(fetch(outbox.clone(), awaited.clone()));
                timeout_at(limit, fetching).await.unwrap_or(Ok(None))?
            }
        };
        match asked {
            Some(Asked::Done { reply }) => return Ok(Response::Reply { id, reply }),
            Some(Asked::Dead { why }) => break (ErrorKind::Dead, why),
            Some(Asked::Unknown) => break (ErrorKind::Dead, sentences::REPLY_FORGOTTEN.into()),
            Some(Asked::Open { attempts, last }) => {
                let text = sentences::attempts(attempts, last.as_deref());
                if fail_fast && attempts > *tolerated.get_or_insert(attempts) {
                    break (ErrorKind::AttemptFailed, text);
                }
                seen = Some(text);
            }
            None => {}
        }
        if Instant::now() >= deadline {
            let attempts = seen.as_deref().unwrap_or("no leader has reported its attempts");
            break (ErrorKind::Timeout, sentences::reply_is_late(timeout, attempts));
        }
        sleep_until(deadline.min(Instant::now() + pause)).await;
        pause = (pause * 3 / 2).min(LONGEST_PAUSE);
    };
    Err(kind.because(sentences::no_reply(&id, &awaited.of, &why)))
}

/// Asks the leader what became of a message. The result is `None` if no leader answers at the moment.
async fn fetch(outbox: Arc<Outbox>, awaited: AwaitedReply) -> Result<Option<Asked>, SendError> {
    let _permit = outbox.fetches.acquire().await;
    let AwaitedReply { of, number, by } = awaited;
    let call = Call::Read {
        query: Query::Asked { of, number, by },
        freshness: Freshness::Linearizable,
    };
    match outbox.state.api.own_reply(call).await.map_err(SendError::from) {
        Ok(Reply::Found {
            found: Found::Asked(asked),
            view,
        }) => Ok(view.confirmed.then_some(asked)),
        Ok(_) => Err(mismatch().into()),
        Err(error) if error.kind == ErrorKind::Unavailable => Ok(None),
        Err(error) => Err(error),
    }
}
