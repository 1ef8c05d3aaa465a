//! Hands the listeners of services over to the node's next program. New clients wait in the kernel meanwhile.
//!
//! A client that has not reached a worker is handed over too. Other connections are reset if they do not end in time,
//! because the state of their tunnels ends with the program.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use pando_node_host::handover::{DRAIN_LIMIT, DescriptorNumber, InheritedDescriptors, KeptDescriptors};
use serde::{Deserialize, Serialize};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The sockets of services between two programs of a node. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct ServiceHandover {
    /// After this is cancelled, no further connection reaches a worker through this node.
    pub(super) begun: CancellationToken,
    /// The listeners and the connections that are still being served.
    pub(super) busy: TaskTracker,
    sockets: Arc<Mutex<WaitingSockets>>,
}

#[derive(Debug, Default)]
pub(super) struct WaitingSockets {
    pub listeners: BTreeMap<SocketAddr, OwnedFd>,
    pub clients: Vec<std::net::TcpStream>,
}

/// The sockets of services in a handover.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct SavedServices {
    listeners: BTreeMap<SocketAddr, DescriptorNumber>,
    clients: Vec<DescriptorNumber>,
}

impl ServiceHandover {
    /// Stops taking connections, waits a moment for the open ones, and saves the sockets.
    pub async fn save(&self, kept: &mut KeptDescriptors) -> SavedServices {
        self.begun.cancel();
        self.busy.close();
        if timeout(DRAIN_LIMIT, self.busy.wait()).await.is_err() {
            tracing::warn!(
                connections = self.busy.len(),
                "the handover resets the open connections of services"
            );
        }
        let WaitingSockets { listeners, clients } = self.take_sockets();
        SavedServices {
            listeners: listeners
                .into_iter()
                .map(|(address, socket)| (address, kept.keep(socket)))
                .collect(),
            clients: clients.into_iter().map(|socket| kept.keep(socket)).collect(),
        }
    }

    /// Takes over the sockets of the previous program.
    pub fn resume(saved: SavedServices, inherited: &mut InheritedDescriptors) -> io::Result<Self> {
        let handover = Self::default();
        for (address, socket) in saved.listeners {
            handover.lock().listeners.insert(address, inherited.take(socket)?);
        }
        for socket in saved.clients {
            handover.lock().clients.push(inherited.take(socket)?.into());
        }
        Ok(handover)
    }

    pub(super) fn keep_listener(&self, address: SocketAddr, listener: TcpListener) {
        self.lock()
            .listeners
            .extend(listener.into_std().map(|listener| (address, listener.into())));
    }

    pub(super) fn keep_client(&self, client: TcpStream) {
        self.lock().clients.extend(client.into_std());
    }

    pub(super) fn take_sockets(&self) -> WaitingSockets {
        std::mem::take(&mut self.lock())
    }

    fn lock(&self) -> MutexGuard<'_, WaitingSockets> {
        self.sockets.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
