//! Reads and writes length-prefixed frames on QUIC streams.

mod parts;
mod progress;

use std::io;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use quinn::{ReadError, RecvStream, SendStream, VarInt, WriteError};
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::progress::Silence;
pub use self::progress::{PROGRESS_BYTES, Traffic, call};
use super::quic::describe;
use pando_protocol::codec::{self, CodecError, FRAME_LIMIT, LENGTH_BYTES};
use pando_protocol::message::Channel;

/// The most bytes that are read from a stream at once. A reader buffers at most this much beyond one frame.
const CHUNK: usize = 64 << 10;

/// Queued values are combined into one write of up to this many bytes. Every QUIC datagram can be that large (RFC 9000,
/// section 14), so the values arrive together and wake the receiver only once.
pub const SENT_TOGETHER: usize = 1_200;

/// Why a frame could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    /// The bytes are not a frame, or not a value of the expected type.
    #[error(transparent)]
    Codec(#[from] CodecError),
    /// The stream ended although more data was expected.
    #[error("the stream ended in the middle")]
    Ended,
    /// The stream or its connection is gone.
    #[error("{0}")]
    Lost(String),
    /// The first byte of the stream names no channel that this version knows.
    #[error("channel {0} is unknown: the other side runs another version of pando")]
    UnknownChannel(u8),
    /// The transfer stood still for this long.
    #[error("no progress within {0:?}")]
    Silent(Duration),
}

impl From<ReadError> for FrameError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::ConnectionLost(lost) => Self::Lost(describe(&lost)),
            other => Self::Lost(other.to_string()),
        }
    }
}

impl From<WriteError> for FrameError {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::ConnectionLost(lost) => Self::Lost(describe(&lost)),
            other => Self::Lost(other.to_string()),
        }
    }
}

impl From<FrameError> for io::Error {
    fn from(error: FrameError) -> Self {
        let kind = match &error {
            FrameError::Codec(_) | FrameError::UnknownChannel(_) => io::ErrorKind::InvalidData,
            FrameError::Ended => io::ErrorKind::UnexpectedEof,
            FrameError::Lost(_) => io::ErrorKind::ConnectionReset,
            FrameError::Silent(_) => io::ErrorKind::TimedOut,
        };
        io::Error::new(kind, error)
    }
}

/// Splits the bytes of a stream into frames. It does no I/O, so the caller pushes what it has read.
#[derive(Debug, Default)]
pub struct FrameBuffer {
    bytes: BytesMut,
}

impl FrameBuffer {
    /// Appends bytes from the stream.
    pub fn push(&mut self, piece: &[u8]) {
        self.bytes.extend_from_slice(piece);
    }

    /// Takes the body of the next frame, or returns `None` if that is not complete yet. An oversized frame is refused
    /// as soon as its length has arrived.
    pub fn take(&mut self) -> Result<Option<Bytes>, CodecError> {
        let Some(length) = self.bytes.first_chunk::<LENGTH_BYTES>() else {
            return Ok(None);
        };
        let length = codec::frame_length(*length)?;
        if self.bytes.len() < LENGTH_BYTES + length {
            return Ok(None);
        }
        self.bytes.advance(LENGTH_BYTES);
        Ok(Some(self.bytes.split_to(length).freeze()))
    }

    /// Whether no bytes of an unfinished frame are buffered. Only then may the stream end without an error.
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    fn take_byte(&mut self) -> Option<u8> {
        self.bytes.has_remaining().then(|| self.bytes.get_u8())
    }
}

/// Reads frames from a QUIC stream. It is cancel-safe, because it keeps a partial frame for the next call.
#[derive(Debug)]
pub struct FrameReader {
    stream: RecvStream,
    buffer: FrameBuffer,
    silence: Option<Silence>,
}

impl FrameReader {
    /// A reader that begins at the current position of the stream.
    pub fn new(stream: RecvStream) -> Self {
        Self {
            stream,
            buffer: FrameBuffer::default(),
            silence: None,
        }
    }

    /// The next value, or `None` if the stream was finished between two frames. This waits as long as the connection
    /// lives, so put it under a deadline. After an error, the reader cannot be used again.
    pub async fn next<T: DeserializeOwned>(&mut self) -> Result<Option<T>, FrameError> {
        let Some(body) = self.next_body().await? else {
            return Ok(None);
        };
        Ok(Some(codec::decode::<T, FRAME_LIMIT>(&body)?))
    }

    /// Reads and decodes the next frame. If the stream ends instead, this fails with [`FrameError::Ended`].
    pub async fn expect<T: DeserializeOwned>(&mut self) -> Result<T, FrameError> {
        self.next().await?.ok_or(FrameError::Ended)
    }

    /// Reads the next frame and returns its undecoded body, or `None` if the stream was finished between two frames.
    pub async fn next_body(&mut self) -> Result<Option<Bytes>, FrameError> {
        loop {
            if let Some(body) = self.buffer.take()? {
                return Ok(Some(body));
            }
            if !self.fill().await? {
                return if self.buffer.is_empty() {
                    Ok(None)
                } else {
                    Err(FrameError::Ended)
                };
            }
        }
    }

    /// The length of the next frame, which stays unread.
    pub async fn next_length(&mut self) -> Result<usize, FrameError> {
        loop {
            if let Some(length) = self.buffer.bytes.first_chunk::<LENGTH_BYTES>() {
                return Ok(codec::frame_length(*length)?);
            }
            if !self.fill().await? {
                return Err(FrameError::Ended);
            }
        }
    }

    /// Returns the next raw bytes of the stream, without regard to frame boundaries. It is `None` at the end of the
    /// stream.
    pub async fn next_bytes(&mut self) -> Result<Option<Bytes>, FrameError> {
        let has_more = !self.buffer.is_empty() || self.fill().await?;
        Ok(has_more.then(|| self.buffer.bytes.split().freeze()))
    }

    /// Reads the stream to its end and keeps nothing.
    pub async fn discard(&mut self) -> Result<(), FrameError> {
        self.buffer = FrameBuffer::default();
        while self.next_piece().await?.is_some() {}
        Ok(())
    }

    /// The channel byte with which a stream begins.
    pub async fn channel(&mut self) -> Result<Channel, FrameError> {
        loop {
            if let Some(byte) = self.buffer.take_byte() {
                return Channel::from_byte(byte).ok_or(FrameError::UnknownChannel(byte));
            }
            if !self.fill().await? {
                return Err(FrameError::Ended);
            }
        }
    }

    async fn fill(&mut self) -> Result<bool, FrameError> {
        let Some(piece) = self.next_piece().await? else {
            return Ok(false);
        };
        self.buffer.push(&piece);
        Ok(true)
    }

    async fn next_piece(&mut self) -> Result<Option<Bytes>, FrameError> {
        let reading = self.stream.read_chunk(CHUNK, true);
        let Some(silence) = self.silence else {
            return Ok(reading.await?.map(|chunk| chunk.bytes));
        };
        let read = tokio::time::timeout_at(silence.until, reading).await;
        let piece = read
            .map_err(|_| FrameError::Silent(silence.limit))??
            .map(|chunk| chunk.bytes);
        self.silence = silence.after(piece.as_ref().map_or(0, Bytes::len));
        Ok(piece)
    }
}

/// Writes frames to a QUIC stream. It is not cancel-safe: a cancelled write leaves half a frame, so drop the writer
/// then.
#[derive(Debug)]
pub struct FrameWriter {
    stream: SendStream,
    connection: Option<quinn::Connection>,
}

impl FrameWriter {
    /// A writer that begins at the current position of the stream.
    pub fn new(stream: SendStream) -> Self {
        Self {
            stream,
            connection: None,
        }
    }

    /// A writer for a stream of `connection`. It can tell whether data still moves on that connection.
    pub fn on(connection: &quinn::Connection, stream: SendStream) -> Self {
        Self {
            stream,
            connection: Some(connection.clone()),
        }
    }

    /// Writes one value. This waits while the other side does not read, so put it under a deadline.
    pub async fn send(&mut self, value: &impl Serialize) -> Result<(), FrameError> {
        self.send_frames(&codec::frame(value)?).await
    }

    /// Writes several values in one piece, each as a frame of its own.
    pub async fn send_all(&mut self, values: &[impl Serialize]) -> Result<(), FrameError> {
        let mut frames = Vec::new();
        for value in values {
            codec::append_frame(&mut frames, value, &[])?;
        }
        self.send_frames(&frames).await
    }

    /// Writes whole frames that are encoded already.
    pub async fn send_frames(&mut self, frames: &[u8]) -> Result<(), FrameError> {
        Ok(self.stream.write_all(frames).await?)
    }

    /// Gives the stream the send priority of this channel.
    pub fn rank(&self, channel: Channel) {
        // Ignore the error, which only means that the stream was already finished or reset.
        let _ = self.stream.set_priority(channel.rank());
    }

    /// Ends the stream. The written data still arrives as long as the connection lives.
    pub fn finish(&mut self) {
        // Ignore the error, which only means that the stream was already finished or reset.
        let _ = self.stream.finish();
    }

    /// Resolves when the other side has received everything after [`Self::finish`], has stopped the stream, or is gone.
    pub fn stopped(&self) -> impl Future<Output = ()> + Send + 'static {
        let stopped = self.stream.stopped();
        async move { drop(stopped.await) }
    }

    /// Resets the stream. The other side then gets an error, and cannot mistake partial data for a complete answer.
    pub fn abandon(&mut self) {
        let _ = self.stream.reset(VarInt::from_u32(1));
    }
}

/// Opens a QUIC stream, and sends the byte that names its purpose (`channel`). This waits for as long as the other side
/// allows no more streams, so call it with a timeout.
pub async fn open(connection: &quinn::Connection, channel: Channel) -> Result<(FrameWriter, FrameReader), FrameError> {
    let (mut send, receive) = connection
        .open_bi()
        .await
        .map_err(|lost| FrameError::Lost(describe(&lost)))?;
    send.write_all(&[channel as u8]).await?;
    let writer = FrameWriter::on(connection, send);
    writer.rank(channel);
    Ok((writer, FrameReader::new(receive)))
}

/// Sends one request on a new stream, finishes that stream, and returns the reader for the answer. The byte that names
/// the channel goes in the same write as the request, which saves a datagram. Like [`open`], this waits while the other
/// side allows no more streams.
pub async fn ask(
    connection: &quinn::Connection,
    channel: Channel,
    question: &impl Serialize,
) -> Result<FrameReader, FrameError> {
    let (_, reader) = send_question(connection, channel, codec::frame(question)?).await?;
    Ok(reader)
}

async fn send_question(
    connection: &quinn::Connection,
    channel: Channel,
    question: Vec<u8>,
) -> Result<(FrameWriter, FrameReader), FrameError> {
    let (send, receive) = connection
        .open_bi()
        .await
        .map_err(|lost| FrameError::Lost(describe(&lost)))?;
    let mut writer = FrameWriter::new(send);
    writer.rank(channel);
    writer
        .stream
        .write_all_chunks(&mut [vec![channel as u8].into(), question.into()])
        .await?;
    writer.finish();
    Ok((writer, FrameReader::new(receive)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_reassembled_from_chunks_of_any_size() {
        let frames = [codec::frame(&"first").unwrap(), codec::frame(&"second").unwrap()].concat();
        for size in 1..frames.len() {
            let mut buffer = FrameBuffer::default();
            let mut seen = Vec::new();
            for piece in frames.chunks(size) {
                buffer.push(piece);
                while let Some(body) = buffer.take().unwrap() {
                    seen.push(codec::decode::<String, FRAME_LIMIT>(&body).unwrap());
                }
            }
            assert_eq!(seen, ["first", "second"], "in pieces of {size}");
            assert!(buffer.is_empty());
        }
    }

    #[test]
    fn a_frame_that_claims_too_much_is_refused_by_its_length_alone() {
        let mut buffer = FrameBuffer::default();
        buffer.push(&u32::try_from(FRAME_LIMIT + 1).unwrap().to_le_bytes());
        assert!(matches!(buffer.take(), Err(CodecError::TooLarge { .. })));
    }
}
