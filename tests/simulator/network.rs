//! Simulates the links between the machines, and their traffic.

pub mod tcp;
pub mod udp;

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

/// The network of all machines. The clients have the machine after the last node.
#[derive(Default)]
pub struct Network {
    pub ports: Vec<NetworkPort>,
    /// The pairs of sender and receiver between which nothing passes.
    pub cuts: BTreeSet<(usize, usize)>,
    udp: udp::Packets,
    tcp: tcp::Streams,
}

/// How one machine is connected.
#[derive(Debug, Clone, Copy, Default)]
pub struct NetworkPort {
    /// The machine is isolated, asleep or without power.
    pub is_down: bool,
    pub loss_percent: u64,
    pub megabits: Option<u64>,
}

impl Network {
    /// Whether packets get from one machine to another.
    pub fn passes(&self, from: usize, to: usize) -> bool {
        from == to || !(self.ports[from].is_down || self.ports[to].is_down || self.cuts.contains(&(from, to)))
    }

    /// Whether they pass in both directions.
    pub fn connects(&self, one: usize, other: usize) -> bool {
        self.passes(one, other) && self.passes(other, one)
    }
}

/// The address of a machine. No real socket ever uses it.
pub fn address(machine: usize) -> SocketAddr {
    SocketAddr::from(([127, 77, 0, machine as u8 + 1], 7400))
}

fn machine_at(address: SocketAddr) -> usize {
    let IpAddr::V4(ip) = address.ip().to_canonical() else {
        panic!("{address} is not a played address")
    };
    usize::from(ip.octets()[3]) - 1
}
