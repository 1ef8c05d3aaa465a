//! Hands the guard and its runs over to the node's next program.
//!
//! The driver freezes only at a moment when it has passed on everything that it has read. What the guard reports after
//! that waits in its socket.

use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use std::{fmt, io};

use pando_node_guard::GuardLock;
use pando_node_host::handover::{DescriptorNumber, InheritedDescriptors, KeptDescriptors};
use pando_protocol::ids::Incarnation;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use super::ChildDriver;
use crate::children::guard_link::GuardLink;
use crate::children::run::SavedProcess;
use crate::children::table::RunTable;
use crate::children::{ChildOptions, GuardProcess, SavedGuard};

/// Gets the children if they can be handed over now, and is dropped otherwise.
pub type FreezeReply = oneshot::Sender<FrozenChildren>;

/// Children that the node no longer supervises. It still logs their output and forwards their connections. If this
/// value is dropped, the guard acts as if the node had died.
pub struct FrozenChildren {
    /// The runs that waited for the disk. They have no process, and must be started again.
    pub(crate) unstarted: BTreeSet<Incarnation>,
    link: GuardLink,
    guard: Box<dyn GuardProcess>,
    lock: Option<GuardLock>,
    table: RunTable,
    reloading: Vec<Incarnation>,
}

/// The guard and its runs in a handover.
#[derive(Debug, Serialize, Deserialize)]
pub struct SavedChildren {
    link: DescriptorNumber,
    guard: SavedGuard,
    lock: Option<DescriptorNumber>,
    processes: Vec<SavedProcess>,
    /// The runs that still wait for new files.
    reloading: Vec<Incarnation>,
}

impl fmt::Debug for FrozenChildren {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FrozenChildren").finish_non_exhaustive()
    }
}

impl FrozenChildren {
    /// Stops reading the output, and saves everything.
    pub async fn save(self, kept: &mut KeptDescriptors) -> SavedChildren {
        SavedChildren {
            processes: self.table.save(kept).await,
            link: kept.keep(self.link),
            guard: self.guard.save(kept),
            lock: self.lock.map(|lock| kept.keep(lock)),
            reloading: self.reloading,
        }
    }
}

impl SavedChildren {
    /// Takes the lock of the data folder.
    pub fn lock(&self, inherited: &mut InheritedDescriptors) -> io::Result<GuardLock> {
        Ok(inherited.take(self.lock.ok_or(io::ErrorKind::NotFound)?)?.into())
    }

    /// Takes the socket to the guard, and its process.
    pub(super) fn adopt_guard(
        &mut self,
        options: &ChildOptions,
        inherited: &mut InheritedDescriptors,
    ) -> io::Result<(OwnedFd, Box<dyn GuardProcess>)> {
        let guard = options
            .machine
            .adopt_guard(options, std::mem::take(&mut self.guard), inherited)?;
        Ok((inherited.take(self.link)?, guard))
    }
}

impl ChildDriver {
    pub(super) fn can_hand_over(&self) -> bool {
        let are_events_read = self.events.capacity() == self.events.max_capacity();
        are_events_read
            && self.renewals.is_empty()
            && self.reports.is_empty()
            && self.outbox.is_empty()
            && self.table.can_hand_over()
    }

    pub(super) fn freeze(self, reply: FreezeReply) {
        let Self {
            link,
            guard,
            lock,
            mut table,
            preparing,
            reloads,
            ..
        } = self;
        table.end_watching();
        _ = reply.send(FrozenChildren {
            unstarted: preparing.waiting(),
            link,
            guard,
            lock,
            table,
            reloading: reloads.unfinished(),
        });
    }

    pub(super) fn resume(&mut self, saved: SavedChildren, mut inherited: InheritedDescriptors) -> io::Result<()> {
        for process in saved.processes {
            self.table.resume(process, &mut inherited, &mut self.outbox)?;
        }
        for (run, path, spec) in self.table.specs() {
            self.reloads.adopt(path, run, spec);
        }
        for run in saved.reloading {
            self.finish_reload(run, false);
        }
        Ok(())
    }
}
