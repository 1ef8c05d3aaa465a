//! Chooses ports for the nodes of `pando dev`, and keeps other `pando dev` commands from choosing the same ones.
//!
//! A port is unused until its node has started, and again while that node is dead. The command therefore claims each port with an
//! abstract Unix socket. The kernel releases the claims when the command ends.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// These ports lie below those that Linux lends to outgoing connections. A killed node could not get a lent port back.
/// They lie above the fixed ports of the examples.
const PORTS: Range<u16> = 24_000..32_000;

/// The ports that belong to one cluster for as long as this value lives.
#[derive(Debug, Default)]
pub struct PortClaims(BTreeMap<u16, UnixDatagram>);

impl PortClaims {
    /// Claims a port. Returns false if another cluster has claimed it.
    pub fn claim(&mut self, port: u16) -> bool {
        if self.0.contains_key(&port) {
            return true;
        }
        let name = SocketAddr::from_abstract_name(format!("pando-dev/port/{port}"));
        match name.and_then(|name| UnixDatagram::bind_addr(&name)) {
            Ok(claim) => _ = self.0.insert(port, claim),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => return false,
            // A sandbox may forbid such sockets. The cluster also works without its claims.
            Err(_) => {}
        }
        true
    }

    /// Claims ports that are free for both TCP and UDP, and that are not among `taken`.
    pub fn claim_free(&mut self, count: usize, taken: &[u16]) -> io::Result<Vec<u16>> {
        // Commands begin at different ports, so that a new cluster rarely gets the ports of one that is stopped.
        let start = (std::process::id() as usize).wrapping_mul(97) % PORTS.len();
        let candidates = PORTS
            .cycle()
            .skip(start)
            .take(PORTS.len())
            .filter(|port| !taken.contains(port));
        // The claim comes first, because even a check would keep another command's node from opening its port.
        let found: Vec<u16> = candidates
            .filter(|port| self.claim_if_free(*port))
            .take(count)
            .collect();
        if found.len() < count {
            let first = PORTS.start;
            let last = PORTS.end - 1;
            let why = format!(
                "fewer than {count} of the ports {first} to {last} of 127.0.0.1 are free: stop the programs that use them"
            );
            return Err(io::Error::new(io::ErrorKind::AddrInUse, why));
        }
        Ok(found)
    }

    fn claim_if_free(&mut self, port: u16) -> bool {
        if self.0.contains_key(&port) {
            return false;
        }
        let is_ours = self.claim(port) && is_free(port);
        if !is_ours {
            self.0.remove(&port);
        }
        is_ours
    }
}

/// Whether a node could listen on this port now.
pub fn is_free(port: u16) -> bool {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok() && UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_node_gets_a_port_of_the_examples() {
        let site = include_str!("../../../../examples/site/site.toml");
        let stack = include_str!("../../../../examples/stack/stack.toml");
        let words = [site, stack]
            .into_iter()
            .flat_map(|spec| spec.split(|letter: char| !letter.is_ascii_digit()));
        assert_eq!(
            words
                .filter_map(|word| word.parse().ok())
                .find(|port| PORTS.contains(port)),
            None::<u16>
        );
    }

    #[test]
    fn two_clusters_get_different_ports_before_either_has_opened_any() {
        let mut one = PortClaims::default();
        let mut other = PortClaims::default();
        let first = one.claim_free(6, &[]).unwrap();
        let second = other.claim_free(6, &[]).unwrap();
        assert!(
            first.iter().all(|port| !second.contains(port)),
            "{first:?} and {second:?}"
        );
    }
}
