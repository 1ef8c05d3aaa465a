//! Reads the machines and the labels that `pando setup` takes.

use std::net::{IpAddr, SocketAddr};

use pando_protocol::ids::NodeName;
use pando_protocol::input;
use pando_protocol::spec::Label;

pub const PORT: u16 = 7400;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Machine {
    pub name: NodeName,
    pub address: String,
}

/// Reads `[NAME:]KEY=VALUE,..`.
pub fn label(text: &str) -> Result<(Option<NodeName>, Vec<Label>), String> {
    let (node, labels) = text
        .split_once(':')
        .map_or((None, text), |(node, labels)| (Some(node.trim()), labels));
    let node = node
        .map(str::parse::<NodeName>)
        .transpose()
        .map_err(|error| error.to_string())?;
    Ok((
        node,
        labels
            .split(',')
            .map(|label| label.trim().parse())
            .collect::<Result<_, _>>()?,
    ))
}

/// Reads `NAME=HOST[:PORT]`.
pub fn machine(text: &str) -> Result<Machine, String> {
    let (name, host) = text
        .split_once('=')
        .ok_or_else(|| format!("{text:?} has no name: write n1=10.0.0.1"))?;
    let name: NodeName = name
        .trim()
        .parse()
        .map_err(|error: pando_protocol::ids::BadName| error.to_string())?;
    if name.as_str().contains('_') || name.as_str().ends_with('-') {
        return Err(format!(
            "{name} cannot be used in a certificate: use a-z, 0-9 and -, and do not end with -"
        ));
    }
    // The printed commands would take such a host for a flag.
    if host.trim().starts_with('-') {
        return Err(format!(
            "{host:?} is not a host: write an address such as 10.0.0.1 or n1.example.com"
        ));
    }
    let address = match host.trim().trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(ip) => SocketAddr::new(ip, PORT).to_string(),
        Err(_) if host.contains(':') => host.into(),
        Err(_) => format!("{}:{PORT}", host.trim()),
    };
    Ok(Machine {
        name,
        address: input::address(&address)?,
    })
}
