//! Defines the folders, nodes and ports of a `pando dev` cluster, which `dev.json` stores.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::{Context as _, anyhow};
use pando_protocol::ids::NodeName;
use pando_protocol::session::NodeRole;
use serde::{Deserialize, Serialize};

use super::ports::PortClaims;
use crate::context::replace_file;
use crate::exit::Failure;

/// What the command line asks for; `None` where it does not say.
#[derive(Debug, Clone, Copy, Default)]
pub struct RequestedSize {
    /// How many nodes.
    pub nodes: Option<usize>,
    /// How many of them vote.
    pub voters: Option<usize>,
}

/// The nodes of a cluster. The voters never change: they stand in the cluster's log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DevLayout {
    /// In order of number.
    pub nodes: Vec<NodePlan>,
}

/// One node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodePlan {
    /// Its name: `n1`.
    pub name: NodeName,
    /// Whether it votes.
    pub role: NodeRole,
    /// The node's QUIC port on loopback.
    pub port: u16,
    /// The node's HTTP port on loopback.
    pub http: u16,
    /// Its label `zone`.
    pub zone: String,
}

impl NodePlan {
    /// The node's QUIC address.
    pub fn address(&self) -> String {
        format!("{}:{}", Ipv4Addr::LOCALHOST, self.port)
    }

    /// The node's HTTP address.
    pub fn http_address(&self) -> String {
        format!("{}:{}", Ipv4Addr::LOCALHOST, self.http)
    }
}

impl DevLayout {
    /// The layout kept in a folder.
    pub fn read(folder: &Path) -> Result<Self, Failure> {
        Self::read_if_there(folder)?.ok_or_else(|| {
            Failure::unreached(anyhow!(
                "there is no cluster of `pando dev` in {}: start one with `pando dev`, or name its folder with --data DIR",
                folder.display()
            ))
        })
    }

    /// The layout kept in a folder, with more agents where more nodes are wanted; a new one where there is none.
    /// Its ports are added to `claims`.
    pub fn open(folder: &Path, wanted: RequestedSize, claims: &mut PortClaims) -> Result<Self, Failure> {
        let known = Self::read_if_there(folder)?;
        let is_new = known.is_none();
        let mut layout = known.unwrap_or(Self { nodes: Vec::new() });
        let there = layout.nodes.len();
        let voters = if is_new {
            voters_for(wanted)?
        } else {
            layout.fitting_voters(folder, wanted)?
        };
        let more = wanted.nodes.unwrap_or(if is_new { DEFAULT_NODES } else { there }) - there;
        let taken: Vec<u16> = layout.nodes.iter().flat_map(|node| [node.port, node.http]).collect();
        // Another `pando dev` may have chosen a known port while this cluster was stopped. The node then moves.
        // If any other program listens on the port, starting the node fails and names it.
        for port in layout
            .nodes
            .iter_mut()
            .flat_map(|node| [&mut node.port, &mut node.http])
        {
            if !claims.claim(*port) {
                *port = claims
                    .claim_free(1, &taken)
                    .context("no free port on 127.0.0.1")
                    .map_err(Failure::failed)?[0];
            }
        }
        let ports = claims
            .claim_free(more * 2, &taken)
            .context("no free ports on 127.0.0.1")
            .map_err(Failure::failed)?;
        for (offset, pair) in ports.as_chunks::<2>().0.iter().enumerate() {
            let number = there + offset;
            let role = if number < voters {
                NodeRole::Voter
            } else {
                NodeRole::Agent
            };
            let name = format!("n{}", number + 1).parse().map_err(Failure::failed)?;
            let zone = ZONES[number % ZONES.len()].into();
            layout.nodes.push(NodePlan {
                name,
                role,
                port: pair[0],
                http: pair[1],
                zone,
            });
        }
        layout.write(folder)?;
        Ok(layout)
    }

    /// The node of this name.
    pub fn node(&self, name: &NodeName) -> Result<&NodePlan, Failure> {
        self.nodes.iter().find(|node| node.name == *name).ok_or_else(|| {
            let names: Vec<&str> = self.nodes.iter().map(|node| node.name.as_str()).collect();
            Failure::refused(anyhow!(
                "there is no node {name} in this cluster: it has {}",
                names.join(", ")
            ))
        })
    }

    /// The nodes that vote.
    pub fn voters(&self) -> impl Iterator<Item = &NodePlan> {
        self.nodes.iter().filter(|node| node.role == NodeRole::Voter)
    }

    /// The number of voters. Fails if the requested size does not fit the existing cluster.
    fn fitting_voters(&self, folder: &Path, wanted: RequestedSize) -> Result<usize, Failure> {
        let nodes = self.nodes.len();
        let voters = self.voters().count();
        let folder = folder.display();
        if wanted.voters.is_some_and(|wanted| wanted != voters) {
            return Err(Failure::usage(anyhow!(
                "the cluster in {folder} has {voters} voters, as recorded in its log: leave --voters out, or use \
                 another --data"
            )));
        }
        if wanted.nodes.is_some_and(|wanted| wanted < nodes) {
            return Err(Failure::usage(anyhow!(
                "the cluster in {folder} has {nodes} nodes: leave --nodes out, use another --data, or remove the folder"
            )));
        }
        Ok(voters)
    }

    fn read_if_there(folder: &Path) -> Result<Option<Self>, Failure> {
        let file = layout_file(folder);
        let text = match fs::read_to_string(&file) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(Failure::failed(error).context(format!("{} cannot be read", file.display()))),
        };
        let layout: Self = serde_json::from_str(&text).map_err(|error| {
            let file = file.display();
            let folder = folder.display();
            Failure::failed(anyhow!(
                "{file} is damaged ({error}): fix it, or remove {folder} to begin with a new cluster"
            ))
        })?;
        Ok(Some(layout))
    }

    fn write(&self, folder: &Path) -> Result<(), Failure> {
        let text = serde_json::to_string_pretty(self).map_err(Failure::failed)? + "\n";
        replace_file(&layout_file(folder), &text).map_err(Failure::failed)
    }
}

/// The number of voters in a new cluster of the requested size.
fn voters_for(wanted: RequestedSize) -> Result<usize, Failure> {
    let nodes = wanted.nodes.unwrap_or(DEFAULT_NODES);
    let voters = wanted.voters.unwrap_or(if nodes < 3 { 1 } else { 3 });
    if voters > nodes {
        return Err(Failure::usage(anyhow!(
            "{voters} voters need at least {voters} nodes: add --nodes {voters}"
        )));
    }
    Ok(voters)
}

/// The file that keeps the layout.
fn layout_file(folder: &Path) -> PathBuf {
    folder.join("dev.json")
}

/// The folder of a node: its log, its process file, its data.
pub fn node_folder(folder: &Path, node: &NodeName) -> PathBuf {
    folder.join(node.as_str())
}

/// The log of a node process.
pub fn log_file(folder: &Path, node: &NodeName) -> PathBuf {
    node_folder(folder, node).join("node.log")
}

/// The folder with the certificate of a node, or of `admin`.
pub fn identity_folder(folder: &Path, name: &NodeName) -> PathBuf {
    folder.join("identities").join(name.as_str())
}

/// Nodes of a new cluster.
const DEFAULT_NODES: usize = 3;
/// Values of the label `zone`, so that `spread` has something to spread over.
const ZONES: [&str; 3] = ["a", "b", "c"];

#[cfg(test)]
mod tests {
    use super::*;

    fn wanted(nodes: usize, voters: Option<usize>) -> RequestedSize {
        RequestedSize {
            nodes: Some(nodes),
            voters,
        }
    }

    fn open(folder: &Path, wanted: RequestedSize) -> Result<DevLayout, Failure> {
        DevLayout::open(folder, wanted, &mut PortClaims::default())
    }

    #[test]
    fn a_dev_cluster_has_one_or_three_voters_by_default_and_never_more_voters_than_nodes() {
        let voters = |nodes, voters| voters_for(wanted(nodes, voters)).ok();
        assert_eq!(
            [1, 2, 3, 4, 5, 9].map(|nodes| voters(nodes, None)),
            [1, 1, 3, 3, 3, 3].map(Some)
        );
        assert_eq!(
            (voters(5, Some(5)), voters(4, Some(5)), voters(4, Some(1))),
            (Some(5), None, Some(1))
        );
    }

    #[test]
    fn the_same_ports_are_used_again_and_more_nodes_join_as_agents() {
        // The claims last for the whole test, or another test could take the ports between two calls.
        let mut claims = PortClaims::default();
        let mut open = |folder, wanted| DevLayout::open(folder, wanted, &mut claims);
        let folder = tempfile::tempdir().unwrap();
        let first = open(folder.path(), wanted(3, None)).unwrap();
        assert_eq!(open(folder.path(), RequestedSize::default()).unwrap(), first);
        let grown = open(folder.path(), wanted(5, None)).unwrap();
        assert_eq!((&grown.nodes[..3], grown.voters().count()), (&first.nodes[..], 3));
        let mut ports: Vec<u16> = grown.nodes.iter().flat_map(|node| [node.port, node.http]).collect();
        ports.sort_unstable();
        ports.dedup();
        assert_eq!(ports.len(), 10);
    }

    #[test]
    fn a_cluster_never_loses_nodes_or_changes_its_voters() {
        let folder = tempfile::tempdir().unwrap();
        open(folder.path(), wanted(3, None)).unwrap();
        assert!(open(folder.path(), wanted(1, None)).is_err());
        assert!(open(folder.path(), wanted(5, Some(5))).is_err());
        assert_eq!(DevLayout::read(folder.path()).unwrap().nodes.len(), 3);
    }
}
