//! Implements the UDP socket of an endpoint. It works like quinn's own, but avoids needless wakeups.
//!
//! If a socket is registered for writability, every sent packet wakes a thread. The send buffer is rarely full, so this
//! socket registers for that only after a send would have blocked. It also saves a system call when it reads: a batch
//! that is not full shows that no packet is left, so it does not read again to find that out.

use std::future::Future;
use std::io::{self, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use quinn::udp::{BATCH_SIZE, RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncTimer, AsyncUdpSocket, TokioRuntime, UdpPoller};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::{Sleep, sleep};

/// Quinn's tokio runtime, with this module's socket.
#[derive(Debug)]
pub struct Runtime;

impl quinn::Runtime for Runtime {
    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        TokioRuntime.new_timer(at)
    }

    fn spawn(&self, task: Pin<Box<dyn Future<Output = ()> + Send>>) {
        TokioRuntime.spawn(task);
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        let state = UdpSocketState::new((&socket).into())?;
        let io = watch(socket, Interest::READABLE)?;
        Ok(Arc::new(Socket {
            state,
            io,
            is_full: AtomicBool::new(false),
        }))
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}

#[derive(Debug)]
struct Socket {
    state: UdpSocketState,
    /// The socket, registered only for readability.
    io: AsyncFd<UdpSocket>,
    /// Whether the last send failed because the kernel's buffer was full.
    is_full: AtomicBool,
}

impl AsyncUdpSocket for Socket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(WritePoller {
            socket: self,
            watched: None,
            pause: None,
        })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let sent = self.state.send(self.io.get_ref().into(), transmit);
        if sent
            .as_ref()
            .is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
        {
            self.is_full.store(true, Ordering::SeqCst);
        }
        sent
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        loop {
            let mut watched = ready!(self.io.poll_read_ready(context))?;
            match self.state.recv(self.io.get_ref().into(), buffers, meta) {
                Ok(packets) => {
                    // If the read returned fewer packets than it had room for, the kernel has no more. Mark the socket
                    // as not readable, which saves a further read that would find nothing.
                    if packets < buffers.len().min(BATCH_SIZE) {
                        watched.clear_ready();
                    }
                    return Poll::Ready(Ok(packets));
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => watched.clear_ready(),
                // An error with one packet must not end the endpoint. The peer sends that packet again.
                Err(_) => {}
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.io.get_ref().local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.state.max_gso_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.state.gro_segments()
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }
}

/// Waits until the socket is writable, for one connection.
#[derive(Debug)]
struct WritePoller {
    socket: Arc<Socket>,
    /// A duplicate of the socket that is registered for writability. It exists only while the kernel's send buffer is
    /// full.
    watched: Option<AsyncFd<UdpSocket>>,
    /// The timer for the next attempt to send. It is used if the socket could not be duplicated to wait for
    /// writability.
    pause: Option<Pin<Box<Sleep>>>,
}

impl UdpPoller for WritePoller {
    fn poll_writable(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.socket.is_full.load(Ordering::SeqCst) {
            if self.watched.is_none() && self.pause.is_none() {
                match self
                    .socket
                    .io
                    .get_ref()
                    .try_clone()
                    .and_then(|socket| watch(socket, Interest::WRITABLE))
                {
                    Ok(watched) => self.watched = Some(watched),
                    // The process may be out of file descriptors. Pause and try again, because returning the error
                    // would end the connection.
                    Err(_) => self.pause = Some(Box::pin(sleep(PAUSE))),
                }
            }
            if let Some(watched) = &self.watched {
                // The result does not matter, because the next send shows whether the socket is writable.
                _ = ready!(watched.poll_write_ready(context));
            }
            if let Some(pause) = &mut self.pause {
                ready!(Future::poll(pause.as_mut(), context));
            }
            self.socket.is_full.store(false, Ordering::SeqCst);
        }
        self.watched = None;
        self.pause = None;
        Poll::Ready(Ok(()))
    }
}

/// The pause between two tries to send if the socket cannot be polled for writability.
const PAUSE: Duration = Duration::from_millis(1);

/// Registers a socket with tokio for either reading or writing. Tokio's own `UdpSocket` always registers for both.
#[allow(unsafe_code)]
fn watch(socket: UdpSocket, interest: Interest) -> io::Result<AsyncFd<UdpSocket>> {
    // SAFETY: a socket of the standard library owns its descriptor, and names the same one until it is dropped.
    unsafe { AsyncFd::register_with_interest(socket, interest) }.map_err(io::Error::from)
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use quinn::Runtime as _;
    use tokio::time::timeout;

    use super::*;

    const LIMIT: Duration = Duration::from_secs(20);

    fn socket() -> (Arc<dyn AsyncUdpSocket>, SocketAddr) {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        socket.set_nonblocking(true).unwrap();
        let address = socket.local_addr().unwrap();
        (Runtime.wrap_udp_socket(socket).unwrap(), address)
    }

    fn packet(to: SocketAddr, contents: &[u8]) -> Transmit<'_> {
        Transmit {
            destination: to,
            ecn: None,
            contents,
            segment_size: None,
            src_ip: None,
        }
    }

    async fn receive(socket: &Arc<dyn AsyncUdpSocket>, at_once: usize) -> Vec<u8> {
        let mut bytes = vec![[0u8; 64]; at_once];
        let mut meta = vec![RecvMeta::default(); at_once];
        let received = poll_fn(|context| {
            let mut buffers: Vec<_> = bytes.iter_mut().map(|buffer| IoSliceMut::new(buffer)).collect();
            socket.poll_recv(context, &mut buffers, &mut meta)
        });
        let packets = timeout(LIMIT, received).await.expect("a packet").unwrap();
        bytes[..packets].iter().map(|buffer| buffer[0]).collect()
    }

    #[tokio::test]
    async fn each_packet_is_read_whether_it_came_with_others_or_after_all_were_read() {
        let (near, _) = socket();
        let (far, address) = socket();
        for round in 0..50u8 {
            let mut seen = Vec::new();
            for number in 0..7 {
                near.try_send(&packet(address, &[round, number])).unwrap();
            }
            while seen.len() < 7 {
                seen.extend(receive(&far, 1 + usize::from(round % 9)).await);
            }
            assert_eq!(seen, [round; 7]);
        }
    }

    #[tokio::test]
    async fn a_sender_waits_on_a_full_udp_socket_and_stops_polling_once_it_is_writable() {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        socket.set_nonblocking(true).unwrap();
        let state = UdpSocketState::new((&socket).into()).unwrap();
        let io = watch(socket, Interest::READABLE).unwrap();
        let socket = Arc::new(Socket {
            state,
            io,
            is_full: AtomicBool::new(true),
        });
        let mut poller = WritePoller {
            socket: socket.clone(),
            watched: None,
            pause: None,
        };
        timeout(LIMIT, poll_fn(|context| Pin::new(&mut poller).poll_writable(context)))
            .await
            .expect("room")
            .unwrap();
        assert!(!socket.is_full.load(Ordering::SeqCst) && poller.watched.is_none());

        // Simulate a process without a free file descriptor. It cannot duplicate the socket, so it waits on a timer.
        socket.is_full.store(true, Ordering::SeqCst);
        poller.pause = Some(Box::pin(sleep(PAUSE)));
        timeout(LIMIT, poll_fn(|context| Pin::new(&mut poller).poll_writable(context)))
            .await
            .expect("a try")
            .unwrap();
        assert!(!socket.is_full.load(Ordering::SeqCst) && poller.pause.is_none());
    }
}
