//! Sends and receives an answer in parts if it is larger than a frame.
//!
//! ```text
//!   up to 4 MiB:  one ordinary frame
//!   above that:   length | MORE | piece of the body   …   length | LAST | last piece
//! ```
//!
//! A large answer is split into frames that begin with the byte `MORE` or `LAST`, where an ordinary frame has the
//! codec's version byte.

use bytes::Bytes;
use serde::de::DeserializeOwned;

use super::{FrameError, FrameReader, FrameWriter};
use pando_protocol::codec::{self, ANSWER_LIMIT, CodecError, FRAME_LIMIT};

impl FrameWriter {
    /// Writes an encoded answer without copying it, in several frames if it is too large for one. This waits while the
    /// other side does not read, so call it with a timeout.
    pub async fn send_answer(&mut self, mut body: Bytes) -> Result<(), FrameError> {
        if body.len() <= FRAME_LIMIT {
            return self.send_piece(&[], body).await;
        }
        while body.len() > PIECE {
            self.send_piece(&[MORE], body.split_to(PIECE)).await?;
        }
        self.send_piece(&[LAST], body).await
    }

    async fn send_piece(&mut self, mark: &[u8], piece: Bytes) -> Result<(), FrameError> {
        let length = (mark.len() + piece.len()) as u32; // At most FRAME_LIMIT.
        let head = [&length.to_le_bytes(), mark].concat();
        Ok(self.stream.write_all_chunks(&mut [head.into(), piece]).await?)
    }
}

impl FrameReader {
    /// Reads an answer that comes in one frame or in parts, with at most [`ANSWER_LIMIT`] bytes in total. This is not
    /// cancel-safe.
    pub async fn expect_answer<T: DeserializeOwned>(&mut self) -> Result<T, FrameError> {
        let first = self.next_body().await?.ok_or(FrameError::Ended)?;
        self.complete_answer(first).await
    }

    /// Reads the remaining frames of an answer, if it has any, and decodes the whole answer. `body` is the body of the
    /// first frame, which has already been read.
    pub async fn complete_answer<T: DeserializeOwned>(&mut self, mut body: Bytes) -> Result<T, FrameError> {
        let mut whole = Vec::new();
        loop {
            let (mark, piece) = match body.split_first() {
                Some((mark @ (&MORE | &LAST), piece)) => (*mark, piece),
                _ if whole.is_empty() => return Ok(decode(&body)?),
                _ => return Err(FrameError::Ended),
            };
            if whole.len() + piece.len() > ANSWER_LIMIT {
                return Err(CodecError::TooLarge { limit: ANSWER_LIMIT }.into());
            }
            whole.extend_from_slice(piece);
            if mark == LAST {
                return Ok(decode(&whole)?);
            }
            body = self.next_body().await?.ok_or(FrameError::Ended)?;
        }
    }
}

/// Decodes an answer with a memory limit that depends on its length. A list of small numbers needs far more memory when
/// decoded than on the wire, so even an answer that fits into one frame can exceed `FRAME_LIMIT`. An answer longer than
/// `PIECE` therefore gets the larger `ANSWER_LIMIT`.
fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, CodecError> {
    if body.len() <= PIECE {
        codec::decode::<T, FRAME_LIMIT>(body)
    } else {
        codec::decode::<T, ANSWER_LIMIT>(body)
    }
}

const MORE: u8 = 0xfe;
const LAST: u8 = 0xff;
/// An answer that is too large for one frame is split into pieces of this many bytes. A node that relays the answer
/// holds one piece at a time.
const PIECE: usize = 256 << 10;
