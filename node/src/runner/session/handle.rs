//! The way to a runner for the rest of the node: what it asks, and what it may know of the runner's standing.

use std::io;
use std::time::Duration;

use pando_protocol::ids::{Path, SessionId};
use pando_protocol::spec::Signal;
use tokio::sync::{mpsc, oneshot, watch};

use super::{Runner, SessionState};
use crate::runner::lease::loss::LeaseLosses;
use crate::runner::messages::{ChildOrder, Processes, SignalReply, Signalled};

/// Requests that may wait for the runner; who finds no room waits too.
const REQUESTS_WAITING: usize = 64;

/// A node's standing with the cluster, as its runner knows it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Presence {
    /// The session that it holds; `None`: nothing may run here.
    pub session: Option<SessionId>,
    /// How many children have a process here, as of the last beat.
    pub children: usize,
    /// The oldest that the lease of the session was at a beat of the last minute.
    pub lease_age: Option<Duration>,
    /// The leases that this process has lost.
    pub losses: LeaseLosses,
}

/// A way to the runner.
#[derive(Debug, Clone)]
pub struct RunnerHandle {
    requests: mpsc::Sender<SignalRequest>,
    presence: watch::Receiver<Presence>,
}

/// What is asked by way of a handle.
#[derive(Debug)]
pub(super) struct SignalRequest {
    path: Path,
    signal: Signal,
    reply: SignalReply,
}

impl RunnerHandle {
    /// One, and the runner's ends of it.
    pub(super) fn new() -> (Self, mpsc::Receiver<SignalRequest>, watch::Sender<Presence>) {
        let (requests, asked) = mpsc::channel(REQUESTS_WAITING);
        let (sender, presence) = watch::channel(Presence::default());
        (Self { requests, presence }, asked, sender)
    }

    /// Whether a session is held, and how much runs here.
    pub fn presence(&self) -> Presence {
        self.presence.borrow().clone()
    }

    /// Sends a signal to what runs here at `path`.
    ///
    /// # Errors
    /// [`io::ErrorKind::NotFound`] where nothing runs here at that path; what the kernel says otherwise.
    pub async fn signal(&self, path: Path, signal: Signal) -> io::Result<Signalled> {
        let (reply, answer) = oneshot::channel();
        _ = self.requests.send(SignalRequest { path, signal, reply }).await;
        answer.await.unwrap_or_else(|_| Err(io::Error::other("the node is stopping")))
    }

    /// One to a runner that is gone, for tests of what asks it nothing.
    #[cfg(test)]
    pub(crate) fn to_nobody() -> Self {
        Self::new().0
    }
}

impl<P: Processes> Runner<P> {
    pub(super) fn session(&self) -> Option<SessionId> {
        match &self.state {
            SessionState::Held(session) => Some(session.id),
            SessionState::Asking(_) => None,
        }
    }

    pub(super) fn tell_presence(&self) {
        let (children, lease_age) = match &self.state {
            SessionState::Held(session) => (session.runs.count(), Some(session.lease.oldest_of_late())),
            SessionState::Asking(_) => (self.kept.runs.count(), None),
        };
        self.presence.send_replace(Presence {
            session: self.session(),
            children,
            lease_age,
            losses: self.losses.clone(),
        });
    }

    pub(super) fn request(&mut self, request: SignalRequest) {
        let SignalRequest { path, signal, reply } = request;
        match self.runs().running(&path) {
            Some(incarnation) => self.processes.order(ChildOrder::Signal(incarnation, signal, reply)),
            None => {
                _ = reply.send(Err(io::Error::new(io::ErrorKind::NotFound, format!("nothing runs here at {path}"))));
            }
        }
    }
}
