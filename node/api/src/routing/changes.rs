//! Numbers and retries the changes of callers that do not number them themselves, such as those over HTTP.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::BoxFuture;
use pando_protocol::codec::{self, CodecError, FRAME_LIMIT};
use pando_protocol::ids::ClientId;
use pando_protocol::message::{Call, Change, Changed, Reply, Write};
use pando_protocol::rejection::Rejection;
use tokio::time::{Instant, sleep};

use crate::routing::answered::mismatch;
use crate::{Api, Caller};

/// A change leaves room in its frame for the call around it.
const CHANGE_BYTES: usize = FRAME_LIMIT - 1_024;
/// No further try begins after this time. An election fits into it.
const RETRY_LIMIT: Duration = Duration::from_secs(5);
/// A child has no other node to turn to, so its node tries for as long as the command line does.
pub(crate) const CHILD_RETRY_LIMIT: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(50);
/// The cluster forgets a client after ten minutes, so an id is not used again after half of that.
const IDLE_LIMIT: Duration = Duration::from_secs(300);

/// Client ids that are not in use. A new id for each change would push other clients out of the state.
#[derive(Debug, Default)]
pub struct IdleWriters(Mutex<Vec<NumberedWriter>>);

/// A client id that makes one change at a time.
#[derive(Debug)]
struct NumberedWriter {
    client: ClientId,
    sequence: u64,
    last_used: Instant,
}

impl Api {
    /// Applies a change once, even if the leader changes meanwhile.
    ///
    /// After [`Rejection::Unknown`], the change may or may not have been applied.
    pub fn change<'a>(
        self: &'a Arc<Self>,
        caller: &'a Caller,
        change: Change,
    ) -> BoxFuture<'a, Result<Changed, Rejection>> {
        Box::pin(self.change_once(Some(caller), change))
    }

    /// Works like [`Self::change`] for this node itself, or for a message of one of its children. It also waits while the cluster is busy.
    pub(crate) async fn own_change(self: &Arc<Self>, change: Change) -> Result<Changed, Rejection> {
        self.change_once(None, change).await
    }

    async fn change_once(self: &Arc<Self>, caller: Option<&Caller>, change: Change) -> Result<Changed, Rejection> {
        let limit = if caller.is_some() {
            RETRY_LIMIT
        } else {
            CHILD_RETRY_LIMIT
        };
        // Each try decodes its own copy. A change that other nodes could not decode thus never reaches the log.
        let too_large = |error: CodecError| Rejection::BadRequest(format!("the change is too large: {error}"));
        let encoded = codec::encode::<CHANGE_BYTES>(&change).map_err(too_large)?;
        drop(change);
        let begun = Instant::now();
        let mut writer = self.writers.take();
        let mut may_be_applied = false;
        let answer = loop {
            let NumberedWriter { client, sequence, .. } = writer;
            let change = codec::decode::<Change, CHANGE_BYTES>(&encoded).map_err(too_large)?;
            let write = Write {
                client,
                sequence,
                lowest_unanswered: sequence,
                change,
                by: None,
            };
            let answer = match caller {
                Some(caller) => self.reply(caller, Call::Write(write)).await,
                None => self.own_reply(Call::Write(write)).await,
            };
            match answer {
                Err(Rejection::Unknown) => may_be_applied = true,
                Err(Rejection::NoLeader { .. }) => {}
                Err(Rejection::Busy { .. }) if may_be_applied || caller.is_none() => {}
                // The cluster does not know the idle id.
                Err(Rejection::TooLateToTell) if !may_be_applied => writer = NumberedWriter::new(),
                _ => break answer,
            }
            if begun.elapsed() >= limit {
                return Err(match answer {
                    Err(Rejection::NoLeader { why, .. }) if !may_be_applied => Rejection::NoLeader {
                        waited: begun.elapsed(),
                        why,
                    },
                    Err(busy @ Rejection::Busy { .. }) if !may_be_applied => busy,
                    _ => Rejection::Unknown,
                });
            }
            sleep(PAUSE).await;
        };
        self.writers.lock().push(NumberedWriter {
            sequence: writer.sequence + 1,
            last_used: Instant::now(),
            ..writer
        });
        match answer? {
            Reply::Changed(changed) => Ok(changed),
            _ => Err(mismatch()),
        }
    }
}

impl IdleWriters {
    fn take(&self) -> NumberedWriter {
        self.lock()
            .pop()
            .filter(|writer| writer.last_used.elapsed() < IDLE_LIMIT)
            .unwrap_or_else(NumberedWriter::new)
    }

    fn lock(&self) -> MutexGuard<'_, Vec<NumberedWriter>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl NumberedWriter {
    fn new() -> Self {
        Self {
            client: ClientId(rand::random()),
            sequence: 1,
            last_used: Instant::now(),
        }
    }
}
