//! What one program of a node hands over to the next. See `docs/design.md#handovers`.

use std::io;
use std::sync::Arc;

use anyhow::{Context, Result};
use pando_node_api::{NodeSocket, SavedNodeSocket};
use pando_node_frontends::services::{DnsSockets, SavedDns, SavedServices, ServiceHandover};
use pando_node_host::disk::Disk;
use pando_node_host::handover::{InheritedDescriptors, KeptDescriptors};
use pando_node_runner::SavedSession;
use pando_node_runner::children::SavedChildren;
use pando_node_runner::record::SessionRecord;
use pando_protocol::codec::{self, ANSWER_LIMIT};
use pando_protocol::service::RoutingTable;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use crate::resources::FolderClaim;

/// What a node leaves for its next program. If it is dropped, the guard kills the children.
pub struct Handover {
    /// The encoded state.
    pub record: Vec<u8>,
    /// The descriptors that the state names.
    pub descriptors: KeptDescriptors,
}

/// What a node gets from its previous program.
pub struct Inheritance {
    pub(crate) record: HandoverRecord,
    pub(crate) descriptors: InheritedDescriptors,
    /// Why the previous program has started itself again instead of the new one.
    pub(crate) failure: Option<String>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct HandoverRecord {
    pub mark: String,
    pub guard_build: String,
    /// Whether the node was asked to shut down after it had frozen.
    pub must_stop: bool,
    pub session: SavedSession,
    pub children: SavedChildren,
    pub routes: Arc<RoutingTable>,
    pub sockets: SavedSockets,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct SavedSockets {
    services: SavedServices,
    dns: Option<SavedDns>,
    node_socket: Option<SavedNodeSocket>,
}

/// The sockets that the previous program has left open.
#[derive(Default)]
pub(crate) struct InheritedSockets {
    pub services: ServiceHandover,
    pub dns: Option<DnsSockets>,
    pub node_socket: Option<NodeSocket>,
}

/// The sockets of a running node that must stay open in a handover.
pub(crate) struct LastingSockets {
    pub services: ServiceHandover,
    pub dns: Option<DnsSockets>,
    /// Makes the task of the node socket return it through `node_socket`.
    pub pause_node_socket: CancellationToken,
    pub node_socket: oneshot::Receiver<io::Result<NodeSocket>>,
}

impl Handover {
    pub(crate) fn new(record: &HandoverRecord, descriptors: KeptDescriptors) -> Result<Self> {
        Ok(Self {
            record: codec::encode::<ANSWER_LIMIT>(record).context("cannot save the state for the handover")?,
            descriptors,
        })
    }
}

impl Inheritance {
    /// Decodes the record of a [`Handover`].
    pub fn new(record: &[u8], descriptors: InheritedDescriptors, failure: Option<String>) -> Result<Self> {
        Ok(Self { record: codec::decode::<_, ANSWER_LIMIT>(record)?, descriptors, failure })
    }

    /// Continues the use of the data folder. This kills no process, and proves no session to be over.
    pub(crate) fn claim(&mut self, disk: &Disk) -> io::Result<FolderClaim> {
        Ok(FolderClaim {
            lock: self.record.children.lock(&mut self.descriptors)?,
            mark: self.record.mark.clone(),
            record: SessionRecord::resume(disk.clone(), &self.record.session.record)?,
        })
    }

    pub(crate) fn take_sockets(&mut self) -> io::Result<InheritedSockets> {
        let SavedSockets { services, dns, node_socket } = std::mem::take(&mut self.record.sockets);
        let inherited = &mut self.descriptors;
        Ok(InheritedSockets {
            services: ServiceHandover::resume(services, inherited)?,
            dns: dns.map(|saved| DnsSockets::resume(saved, inherited)).transpose()?,
            node_socket: node_socket.map(|saved| NodeSocket::resume(saved, inherited)).transpose()?,
        })
    }
}

impl LastingSockets {
    /// Lets the open connections and requests end, and saves the sockets.
    pub async fn save(self, kept: &mut KeptDescriptors) -> SavedSockets {
        // A child may need the node socket to answer its open connections, so that socket pauses last.
        let services = self.services.save(kept).await;
        self.pause_node_socket.cancel();
        let node_socket = self.node_socket.await.ok().and_then(Result::ok).map(|socket| socket.save(kept));
        SavedSockets { services, dns: self.dns.map(|dns| dns.save(kept)), node_socket }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use pando_node_host::handover::HANDOVER_VERSION;
    use pando_protocol::files::Checksum;

    /// The files with the types that one build sends to another in a handover, or to the guard of another build. The
    /// golden files cover the types of `pando-protocol`.
    const SOURCES: [&str; 24] = [
        "src/handover.rs",
        "src/program/exec.rs",
        "api/src/node_socket/handover.rs",
        "frontends/src/services/dns.rs",
        "frontends/src/services/handover.rs",
        "guard/src/container.rs",
        "guard/src/messages.rs",
        "guard/src/cgroups/run.rs",
        "guard/src/clock.rs",
        "host/src/handover.rs",
        "runner/src/children/driver/handover.rs",
        "runner/src/children/machine.rs",
        "runner/src/children/notify/handover.rs",
        "runner/src/children/ports.rs",
        "runner/src/children/setup.rs",
        "runner/src/children/table/handover.rs",
        "runner/src/lease.rs",
        "runner/src/lease/times.rs",
        "runner/src/logs/capture/handover.rs",
        "runner/src/logs/capture/last_lines.rs",
        "runner/src/logs/capture/splitter.rs",
        "runner/src/record.rs",
        "runner/src/session/handover.rs",
        "runner/src/session/runs/handover.rs",
    ];

    #[test]
    fn the_types_of_a_handover_change_only_with_its_version() {
        let mut definitions = String::new();
        for file in SOURCES {
            let source = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(file)).unwrap();
            for rest in source.split("Deserialize)]\n").skip(1) {
                let end = ["\n}\n", ");\n"].into_iter().filter_map(|end| rest.find(end)).min().unwrap();
                let lines = rest[..end].lines().map(str::trim);
                definitions.extend(lines.filter(|line| !line.starts_with("//")));
            }
        }
        let digest = Checksum::of(definitions.as_bytes()).to_string();
        assert_eq!(
            (HANDOVER_VERSION, &digest[..12]),
            (1, "867c1cc6c7e9"),
            "if the encoding of a released build has changed, raise HANDOVER_VERSION; then enter the new digest"
        );
    }
}
