//! Defines the header of the PROXY protocol, which tells a child who its client is.

use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use pando_protocol::spec::ProxyProtocol;

const V2_SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
/// The header byte for version 2 with the command PROXY.
const V2_PROXY: u8 = 0x21;
const V2_TCP4: u8 = 0x11;
const V2_TCP6: u8 = 0x21;

/// The two ends of a client's connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClientAddresses {
    /// The address of the client.
    pub source: SocketAddr,
    /// The address to which the client has connected.
    pub destination: SocketAddr,
}

impl ClientAddresses {
    /// Parses the two addresses in the form that [`fmt::Display`] writes.
    pub fn parse(text: &str) -> io::Result<Self> {
        let parse = || {
            let (source, destination) = text.split_once(' ')?;
            Some(Self {
                source: source.parse().ok()?,
                destination: destination.parse().ok()?,
            })
        };
        parse().ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    /// The header to send before the client's bytes. An IPv4 client of an IPv6 socket counts as an IPv4 client.
    pub(super) fn header(self, version: ProxyProtocol) -> Vec<u8> {
        let ends = [self.source, self.destination];
        let [from_port, to_port] = ends.map(|end| end.port());
        let ips = ends.map(|end| end.ip().to_canonical());
        let is_v4 = ips.iter().all(IpAddr::is_ipv4);
        let [from, to] = if is_v4 { ips } else { ips.map(|ip| as_v6(ip).into()) };
        if version == ProxyProtocol::V1 {
            let family = if is_v4 { "TCP4" } else { "TCP6" };
            return format!("PROXY {family} {from} {to} {from_port} {to_port}\r\n").into_bytes();
        }
        let octets = |ip| match ip {
            IpAddr::V4(ip) => ip.octets().to_vec(),
            IpAddr::V6(ip) => ip.octets().to_vec(),
        };
        let body = [
            &octets(from)[..],
            &octets(to),
            &from_port.to_be_bytes(),
            &to_port.to_be_bytes(),
        ]
        .concat();
        let start = [V2_PROXY, if is_v4 { V2_TCP4 } else { V2_TCP6 }, 0, body.len() as u8];
        [V2_SIGNATURE, &start, &body].concat()
    }
}

impl fmt::Display for ClientAddresses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.source, self.destination)
    }
}

fn as_v6(ip: IpAddr) -> Ipv6Addr {
    match ip {
        IpAddr::V4(ip) => ip.to_ipv6_mapped(),
        IpAddr::V6(ip) => ip,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proxy_protocol_v1_and_v2_headers_give_both_addresses_in_the_ip_family_of_the_client() {
        let header = |ends, version| ClientAddresses::parse(ends).unwrap().header(version);
        let mapped = "[::ffff:10.0.0.1]:258 [::ffff:10.0.0.2]:80";
        assert_eq!(
            header(mapped, ProxyProtocol::V1),
            b"PROXY TCP4 10.0.0.1 10.0.0.2 258 80\r\n"
        );
        assert_eq!(
            header("[fe80::1%2]:1 [::1]:2", ProxyProtocol::V1),
            b"PROXY TCP6 fe80::1 ::1 1 2\r\n"
        );
        let binary = header(mapped, ProxyProtocol::V2);
        assert_eq!(binary[..12], [13, 10, 13, 10, 0, 13, 10, 0x51, 0x55, 0x49, 0x54, 10]);
        assert_eq!(binary[12..], [0x21, 0x11, 0, 12, 10, 0, 0, 1, 10, 0, 0, 2, 1, 2, 0, 80]);
        let long = header("[::2]:1 [::1]:2", ProxyProtocol::V2);
        assert_eq!((&long[12..16], long.len()), (&[0x21, 0x21, 0, 36][..], 52));
    }
}
