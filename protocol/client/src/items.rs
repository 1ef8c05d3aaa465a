//! Defines the answer to a request that returns a stream of items.

use quinn::Connection;

use super::error::ClientError;
use super::frames::{FrameError, FrameReader};
use pando_protocol::message::Item;

/// The items of a stream.
#[derive(Debug)]
pub struct Items {
    pub(super) reader: FrameReader,
    pub(super) endpoint: String,
    pub(super) over: bool,
    // Keeps the connection open, because dropping its last handle closes it.
    pub(super) _connection: Connection,
}

impl Items {
    /// The next item, or `None` at the end of the stream. This has no timeout, because a stream that follows a log, for
    /// example, may be idle for long. If the node stops responding, the connection fails. This is cancel-safe.
    ///
    /// [`ClientError::Refused`] means that the node ended the stream with an error, and [`ClientError::Unreachable`]
    /// that the connection was lost.
    pub async fn next(&mut self) -> Result<Option<Item>, ClientError> {
        if self.over {
            return Ok(None);
        }
        let next = self.reader.next::<Item>().await;
        self.over = matches!(next, Ok(None | Some(Item::Failed(_))) | Err(_));
        match next {
            Ok(Some(Item::Failed(why))) => Err(why.into()),
            Ok(item) => Ok(item),
            Err(FrameError::Codec(why)) => Err(ClientError::Protocol {
                endpoint: self.endpoint.clone(),
                why: why.to_string(),
            }),
            Err(lost) => Err(ClientError::Unreachable {
                tried: vec![(self.endpoint.clone(), lost.to_string())],
            }),
        }
    }
}
