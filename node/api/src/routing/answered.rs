//! Defines the encoded and the decoded form of an answer.
//! A transport that uses Pando's codec passes encoded answers on, and other transports decode them.

use bytes::Bytes;
use pando_client::frames::{FrameError, FrameReader};
use pando_node_host::memory::Reserved;
use pando_node_host::threads::Pool;
use pando_protocol::codec::{self, ANSWER_LIMIT};
use pando_protocol::message::{Answer, Reply};
use pando_protocol::rejection::Rejection;

use crate::routing::items::{ItemStream, lost_voter};
use crate::routing::long_reads::AnswerPermit;

/// Requests and answers of more bytes count as large.
pub const LARGE: usize = 64 << 10;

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
    pub(crate) body: Bytes,
    /// What a large answer holds until it is delivered.
    pub(crate) permits: Option<(AnswerPermit, Reserved)>,
}

impl Answered {
    /// The single reply as a value.
    pub(crate) async fn into_reply(self) -> Answer {
        match self {
            Self::Reply(reply) => Ok(reply),
            Self::Encoded(EncodedAnswer {
                body,
                permits: _permits,
            }) => {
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

/// The answer of a voter, as it arrives.
pub struct RelayedAnswer {
    pub(crate) first: Option<Bytes>,
    pub(crate) reader: FrameReader,
    pub(crate) _reserved: Option<Reserved>,
}

impl RelayedAnswer {
    pub(crate) async fn next_body(&mut self) -> Result<Option<Bytes>, FrameError> {
        if self.first.is_some() {
            Ok(self.first.take())
        } else {
            self.reader.next_body().await
        }
    }

    pub(crate) async fn whole(mut self) -> Answer {
        self.reader
            .complete_answer::<Answer>(self.first.take().unwrap_or_default())
            .await
            .map_err(|_| lost_voter())?
    }
}

fn decoded(body: &[u8]) -> Answer {
    codec::decode::<Answer, ANSWER_LIMIT>(body).map_err(|error| Rejection::Internal(error.to_string()))?
}

/// The error for an answer of another kind than its call has.
pub fn mismatch() -> Rejection {
    Rejection::Internal("the answer does not match the request".into())
}
