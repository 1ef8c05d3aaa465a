//! Hands the notify socket of a run over to the node's next program.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use pando_node_host::handover::{DescriptorNumber, InheritedDescriptors, KeptDescriptors};
use serde::{Deserialize, Serialize};
use tokio::net::UnixDatagram;
use tokio::sync::watch;
use tokio::time::Instant;

use super::{Notices, NotifySocket};

/// A notify socket, and what the run has announced. The timers of the watchdog and of a reload begin again.
#[derive(Debug, Serialize, Deserialize)]
pub struct SavedNotify {
    socket: DescriptorNumber,
    name: String,
    is_ready: bool,
    is_triggered: bool,
    is_reloading: bool,
    is_stopping: bool,
    watchdog_interval: Option<Duration>,
    extended_by: Option<Duration>,
    status: Option<String>,
    reloads: u64,
}

impl NotifySocket {
    /// Call this only after [`Self::listen`] has ended.
    pub fn save(self, kept: &mut KeptDescriptors) -> SavedNotify {
        let notices = self.notices.borrow().clone();
        SavedNotify {
            socket: kept.keep(self.socket),
            name: self.name,
            is_ready: notices.is_ready,
            is_triggered: notices.is_triggered,
            is_reloading: notices.reloading_since.is_some(),
            is_stopping: notices.stopping_since.is_some(),
            watchdog_interval: notices.watchdog_interval,
            extended_by: notices.extended_until.map(|until| until - Instant::now()),
            status: notices.status,
            reloads: notices.reloads,
        }
    }

    pub fn resume(saved: SavedNotify, inherited: &mut InheritedDescriptors) -> io::Result<Self> {
        let now = Instant::now();
        let notices = Notices {
            is_ready: saved.is_ready,
            is_triggered: saved.is_triggered,
            pinged_at: None,
            reset_at: None,
            watchdog_interval: saved.watchdog_interval,
            extended_until: saved.extended_by.map(|time| now + time),
            status: saved.status,
            reloading_since: saved.is_reloading.then_some(now),
            stopping_since: saved.is_stopping.then_some(now),
            reloads: saved.reloads,
        };
        let socket = Arc::new(UnixDatagram::from_std(inherited.take(saved.socket)?.into())?);
        Ok(Self {
            socket,
            name: saved.name,
            notices: watch::Sender::new(notices),
        })
    }
}
