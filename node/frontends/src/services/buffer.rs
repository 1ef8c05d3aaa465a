//! Provides large buffers that a connection holds only while it has data to pass on.

use std::cell::RefCell;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// Four full TLS records, which one system call can move.
pub const BUFFER_BYTES: usize = 64 << 10;
/// A thread keeps this many unused buffers, and frees the others.
const MOST_SPARE: usize = 32;

thread_local! {
    static SPARE: RefCell<Vec<Box<[u8]>>> = const { RefCell::new(Vec::new()) };
}

/// A buffer of [`BUFFER_BYTES`] that returns to its thread when it is dropped.
pub struct LentBuffer {
    pub bytes: Box<[u8]>,
    /// The part that holds data. The rest may be left over from another connection.
    pub filled: Range<usize>,
}

impl LentBuffer {
    pub fn take() -> Self {
        Self {
            bytes: SPARE
                .with_borrow_mut(Vec::pop)
                .unwrap_or_else(|| vec![0; BUFFER_BYTES].into()),
            filled: 0..0,
        }
    }

    /// Reads into a buffer from `offset` on. No data means the end of the stream.
    pub fn poll_read(
        from: &mut (impl AsyncRead + Unpin),
        offset: usize,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<Self>> {
        let mut buffer = Self::take();
        let mut unfilled = ReadBuf::new(&mut buffer.bytes[offset..]);
        ready!(Pin::new(from).poll_read(cx, &mut unfilled))?;
        buffer.filled = offset..offset + unfilled.filled().len();
        Poll::Ready(Ok(buffer))
    }

    pub fn data(&self) -> &[u8] {
        &self.bytes[self.filled.clone()]
    }
}

impl Drop for LentBuffer {
    fn drop(&mut self) {
        _ = SPARE.try_with(|spare| {
            let mut spare = spare.borrow_mut();
            if spare.len() < MOST_SPARE {
                spare.push(std::mem::take(&mut self.bytes));
            }
        });
    }
}

/// A socket that reads ahead, because rustls would make a system call for every 4 KiB.
pub struct BufferedSocket {
    socket: TcpStream,
    ahead: Option<LentBuffer>,
}

impl BufferedSocket {
    pub fn new(socket: TcpStream) -> Self {
        Self { socket, ahead: None }
    }

    pub fn socket(&self) -> &TcpStream {
        &self.socket
    }
}

impl AsyncRead for BufferedSocket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, to: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut ahead = match self.ahead.take() {
            Some(ahead) => ahead,
            None => ready!(LentBuffer::poll_read(&mut self.socket, 0, cx))?,
        };
        let length = ahead.filled.len().min(to.remaining());
        to.put_slice(&ahead.data()[..length]);
        ahead.filled.start += length;
        self.ahead = (!ahead.filled.is_empty()).then_some(ahead);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for BufferedSocket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(cx, data)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match data {
            // `send` is cheaper than `writev`.
            [only] => self.poll_write(cx, only),
            _ => Pin::new(&mut self.socket).poll_write_vectored(cx, data),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}
