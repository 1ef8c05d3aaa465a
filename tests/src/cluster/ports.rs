//! Gives out ports that no other test uses, whether it runs in this process or in another one.
//!
//! A port is unused until its node has started, and again while that node is dead. A check that it is free is therefore not enough.
//! Each process also claims blocks of ports with abstract Unix sockets. Like ports, these belong to a network namespace, and the
//! kernel releases them when the process ends.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self, UnixDatagram};
use std::sync::{Mutex, PoisonError};

use pando_node_host::transport::fixture::is_free;

/// These ports lie below those of `pando dev`, and below those that Linux lends to outgoing connections.
const PORTS: Range<u16> = 10_000..20_000;
/// A claim covers this many ports, so that a process needs few open files.
const BLOCK: u16 = 50;
/// A long benchmark gives up its oldest block when it has this many. No test needs as many.
const MOST_BLOCKS: usize = 60;

/// Returns an address whose port is free for UDP and TCP. No other test gets that port while this process holds its block.
pub fn free_address(host: &str) -> String {
    static CLAIMED: Mutex<ClaimedPorts> = Mutex::new(ClaimedPorts::new());
    let port = CLAIMED.lock().unwrap_or_else(PoisonError::into_inner).take(host);
    format!("{host}:{port}")
}

/// [`free_address`] on 127.0.0.1, parsed.
pub fn free_socket() -> SocketAddr {
    free_address("127.0.0.1").parse().expect("an address")
}

struct ClaimedPorts {
    /// The ports of the latest block that have not been given out.
    left: Range<u16>,
    claims: VecDeque<UnixDatagram>,
}

impl ClaimedPorts {
    const fn new() -> Self {
        Self {
            left: 0..0,
            claims: VecDeque::new(),
        }
    }

    fn take(&mut self, host: &str) -> u16 {
        for _ in 0..=MOST_BLOCKS {
            if let Some(port) = self.left.find(|port| is_free(host, *port)) {
                return port;
            }
            self.claim_block();
        }
        panic!("no port is free on {host}");
    }

    fn claim_block(&mut self) {
        if self.claims.len() == MOST_BLOCKS {
            self.claims.pop_front();
        }
        // Processes begin at different blocks, because the nodes of a test that has just ended may still send to their old ports.
        let blocks = PORTS.step_by(BLOCK.into());
        let start = (std::process::id() as usize).wrapping_mul(97) % blocks.len();
        for first in blocks.clone().cycle().skip(start).take(blocks.len()) {
            let name = net::SocketAddr::from_abstract_name(format!("pando-tests/ports/{first}")).expect("a short name");
            match UnixDatagram::bind_addr(&name) {
                Ok(claim) => {
                    self.left = first..first + BLOCK;
                    return self.claims.push_back(claim);
                }
                Err(error) if error.kind() == ErrorKind::AddrInUse => {}
                Err(error) => panic!("the ports from {first} on cannot be claimed: {error}"),
            }
        }
        panic!("all ports in {PORTS:?} are taken: run fewer tests at once");
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::net::{TcpListener, UdpSocket};
    use std::process::Command;

    use super::*;

    #[test]
    fn two_allocators_that_begin_at_the_same_block_never_get_the_same_port() {
        let mut takers = [ClaimedPorts::new(), ClaimedPorts::new()];
        let count = usize::from(BLOCK) * 5;
        let ports: BTreeSet<u16> = (0..count).map(|index| takers[index % 2].take("127.0.0.1")).collect();
        assert_eq!(ports.len(), count);
        assert!(ports.iter().all(|port| PORTS.contains(port)), "{ports:?}");
    }

    #[test]
    fn a_port_that_another_program_uses_is_skipped() {
        let mut claimed = ClaimedPorts::new();
        let port = claimed.take("127.0.0.1");
        let _other = UdpSocket::bind(("127.0.0.1", port)).unwrap();
        claimed.left.start = port;
        assert_ne!(claimed.take("127.0.0.1"), port);
    }

    #[test]
    fn a_port_can_be_bound_at_once_while_another_thread_starts_processes() {
        let starter = std::thread::spawn(|| (0..200).all(|_| Command::new("true").status().unwrap().success()));
        let mut claimed = ClaimedPorts::new();
        for _ in 0..BLOCK * 20 {
            let address = ("127.0.0.1", claimed.take("127.0.0.1"));
            UdpSocket::bind(address).unwrap();
            TcpListener::bind(address).unwrap();
        }
        assert!(starter.join().unwrap());
    }
}
