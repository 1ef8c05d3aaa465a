//! Wraps the socket calls of services and DNS that have no safe wrapper.
#![allow(unsafe_code)]

use std::io;
use std::mem::zeroed;
use std::os::fd::{AsRawFd, BorrowedFd, RawFd};
use std::time::Duration;

/// The start of the kernel's `struct tcp_info`. The one in the C library ends before `tcpi_segs_in`.
#[repr(C)]
#[derive(Debug, Clone, Copy, Default)]
pub struct TcpInfo {
    state: u8,
    _congestion_state: u8,
    retransmits: u8,
    probes: u8,
    _options_to_segment_sizes: [u32; 5],
    unacknowledged: u32,
    _losses_to_segments_out: [u32; 28],
    /// The packets that have arrived, including the probes of the peer. It is 0 if the kernel does not count them.
    pub segments_in: u32,
}

impl TcpInfo {
    /// All values are 0 if the call fails.
    pub fn of(socket: RawFd) -> Self {
        let mut info = Self::default();
        let mut length = size_of_val(&info) as libc::socklen_t;
        // SAFETY: the kernel writes at most `length` bytes to `info`, which consists of integers.
        unsafe {
            libc::getsockopt(
                socket,
                libc::IPPROTO_TCP,
                libc::TCP_INFO,
                (&raw mut info).cast(),
                &raw mut length,
            )
        };
        info
    }

    /// Whether neither end has closed or reset the connection.
    pub fn is_established(&self) -> bool {
        self.state == 1
    }

    /// The probes or repeated packets in a row that the peer has not answered.
    pub fn unanswered(&self) -> u8 {
        self.retransmits.max(self.probes)
    }
}

/// The connections that the kernel has accepted for a listening socket, and that its owner has not taken yet.
pub fn backlog(listener: BorrowedFd<'_>) -> u32 {
    // For a listening socket, Linux puts the length of the queue here.
    TcpInfo::of(listener.as_raw_fd()).unacknowledged
}

/// Sets the times of the keepalive probes. The kernel sends as many as it can, so that the caller decides when to give up.
pub fn keep_alive(socket: RawFd, after: Duration, every: Duration) -> io::Result<()> {
    const MOST_KEEPALIVES: libc::c_int = 127;
    set_option(socket, libc::IPPROTO_TCP, libc::TCP_KEEPCNT, MOST_KEEPALIVES)?;
    set_option(socket, libc::IPPROTO_TCP, libc::TCP_KEEPINTVL, every.as_secs() as _)?;
    set_option(socket, libc::IPPROTO_TCP, libc::TCP_KEEPIDLE, after.as_secs() as _)
}

/// Has the kernel say to which address each datagram was sent.
pub fn report_destinations(socket: BorrowedFd<'_>, is_ipv4: bool) -> io::Result<()> {
    let (level, name) = if is_ipv4 {
        (libc::IPPROTO_IP, libc::IP_PKTINFO)
    } else {
        (libc::IPPROTO_IPV6, libc::IPV6_RECVPKTINFO)
    };
    set_option(socket.as_raw_fd(), level, name, 1)
}

fn set_option(socket: RawFd, level: libc::c_int, name: libc::c_int, value: libc::c_int) -> io::Result<()> {
    let length = size_of_val(&value) as libc::socklen_t;
    // SAFETY: the kernel reads `length` bytes from `value`.
    let result = unsafe { libc::setsockopt(socket, level, name, (&raw const value).cast(), length) };
    checked(result as isize).map(drop)
}

/// The sender of a datagram and the address that it asked. A client accepts a reply only from that address, which is
/// not always the one that the kernel would choose.
pub struct ReturnPath {
    client: libc::sockaddr_storage,
    client_length: libc::socklen_t,
    /// One control message with the address that was asked. The element type aligns it.
    control: [usize; 16],
    control_length: usize,
}

impl ReturnPath {
    /// Receives one datagram, and returns its length.
    pub fn receive(socket: BorrowedFd<'_>, buffer: &mut [u8]) -> io::Result<(usize, Self)> {
        // SAFETY: the struct consists of integers.
        let mut path: Self = unsafe { zeroed() };
        path.client_length = size_of_val(&path.client) as libc::socklen_t;
        path.control_length = size_of_val(&path.control);
        let mut data = libc::iovec {
            iov_base: buffer.as_mut_ptr().cast(),
            iov_len: buffer.len(),
        };
        let mut message = path.message(&mut data);
        // SAFETY: all pointers in `message` are valid for the lengths beside them.
        let length = checked(unsafe { libc::recvmsg(socket.as_raw_fd(), &raw mut message, 0) })?;
        // The reply may have to leave through another interface than the one on which the query arrived.
        // SAFETY: the kernel has written whole, aligned control messages, and their level and type say what they hold.
        unsafe {
            let header = libc::CMSG_FIRSTHDR(&raw const message);
            match header.as_ref().map(|header| (header.cmsg_level, header.cmsg_type)) {
                Some((libc::IPPROTO_IP, libc::IP_PKTINFO)) => {
                    (*libc::CMSG_DATA(header).cast::<libc::in_pktinfo>()).ipi_ifindex = 0;
                }
                Some((libc::IPPROTO_IPV6, libc::IPV6_PKTINFO)) => {
                    let info = &mut *libc::CMSG_DATA(header).cast::<libc::in6_pktinfo>();
                    if !std::net::Ipv6Addr::from(info.ipi6_addr.s6_addr).is_unicast_link_local() {
                        info.ipi6_ifindex = 0;
                    }
                }
                _ => {}
            }
        }
        path.client_length = message.msg_namelen;
        path.control_length = message.msg_controllen as _;
        Ok((length, path))
    }

    /// Sends a reply.
    pub fn send(&mut self, socket: BorrowedFd<'_>, reply: &[u8]) -> io::Result<()> {
        let mut data = libc::iovec {
            iov_base: reply.as_ptr().cast_mut().cast(),
            iov_len: reply.len(),
        };
        let message = self.message(&mut data);
        // SAFETY: all pointers in `message` are valid for the lengths beside them, and the kernel only reads them.
        checked(unsafe { libc::sendmsg(socket.as_raw_fd(), &raw const message, 0) }).map(drop)
    }

    fn message(&mut self, data: &mut libc::iovec) -> libc::msghdr {
        // SAFETY: the struct consists of integers and raw pointers.
        let mut message: libc::msghdr = unsafe { zeroed() };
        message.msg_name = (&raw mut self.client).cast();
        message.msg_namelen = self.client_length;
        message.msg_iov = data;
        message.msg_iovlen = 1;
        message.msg_control = (&raw mut self.control).cast();
        message.msg_controllen = self.control_length as _;
        message
    }
}

fn checked(result: isize) -> io::Result<usize> {
    usize::try_from(result).map_err(|_| io::Error::last_os_error())
}
