//! The forms in which a call is answered. A transport that speaks the codec passes bytes on, and any other decodes them.

use std::sync::Arc;

use bytes::Bytes;
use pando_protocol::codec::{self, ANSWER_LIMIT};
use pando_protocol::message::{Answer, Call, Found, Freshness, Query, Reply, ViewAge};
use pando_protocol::rejection::Rejection;

use super::long_reads::Turn;
use super::relay::RelayedAnswer;
use super::{Caller, ItemStream, LARGE, NodeApi};
use crate::memory::Reserved;
use crate::threads::Pool;

/// The answer to a call.
pub enum Answered {
    /// A single reply.
    Reply(Reply),
    /// The answer to a read. Callers with the same question share its bytes.
    Encoded(EncodedAnswer),
    /// The answer of a voter, which may still be arriving.
    Relayed(RelayedAnswer),
    /// A stream.
    Items(ItemStream),
}

/// An encoded [`Answer`].
pub struct EncodedAnswer {
    pub(super) body: Bytes,
    /// What a large answer holds until it is delivered.
    pub(super) permits: Option<(Turn, Reserved)>,
}

impl Answered {
    /// The single reply as a value.
    pub(super) async fn into_reply(self) -> Answer {
        match self {
            Self::Reply(reply) => Ok(reply),
            Self::Encoded(EncodedAnswer { body, permits: _permits }) => {
                if body.len() > LARGE {
                    Pool::Read.blocking(move || decoded(&body)).await
                } else {
                    decoded(&body)
                }
            }
            Self::Relayed(relayed) => relayed.whole().await,
            Self::Items(_) => Err(mismatch()),
        }
    }
}

impl NodeApi {
    /// [`Self::answer`] for a call with a single reply.
    ///
    /// # Errors
    /// The call is refused.
    pub async fn reply(self: &Arc<Self>, caller: &Caller, call: Call) -> Answer {
        Box::pin(self.answer(caller, call)).await?.into_reply().await
    }

    /// [`Self::answer`] for a query.
    ///
    /// # Errors
    /// The call is refused.
    pub async fn query(
        self: &Arc<Self>,
        caller: &Caller,
        query: Query,
        freshness: Freshness,
    ) -> Result<(Found, ViewAge), Rejection> {
        match self.reply(caller, Call::Read { query, freshness }).await? {
            Reply::Found { found, view } => Ok((found, view)),
            _ => Err(mismatch()),
        }
    }

    /// [`Self::answer`] for a call that returns a stream.
    ///
    /// # Errors
    /// The caller may not make this call. Other refusals arrive in the stream.
    pub async fn items(self: &Arc<Self>, caller: &Caller, call: Call) -> Result<ItemStream, Rejection> {
        match Box::pin(self.answer(caller, call)).await? {
            Answered::Items(items) => Ok(items),
            _ => Err(mismatch()),
        }
    }
}

fn decoded(body: &[u8]) -> Answer {
    codec::decode::<Answer, ANSWER_LIMIT>(body).map_err(|error| Rejection::Internal(error.to_string()))?
}

/// The error for an answer of another kind than its call has.
pub fn mismatch() -> Rejection {
    Rejection::Internal("the answer does not match the request".into())
}
