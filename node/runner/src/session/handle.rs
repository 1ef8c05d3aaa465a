//! Lets the rest of the node send signals to children and read the state of the session.

use std::io;
use std::time::Duration;

use pando_protocol::ids::{Path, SessionId};
use pando_protocol::spec::Signal;
use tokio::sync::{mpsc, oneshot, watch};

use super::{HandoverControl, Runner, SessionState};
use crate::lease::Lease;
use crate::lease::loss::LeaseLosses;
use crate::messages::{ChildOrder, Processes, SignalReply, Signalled};

/// The most requests to signal a child that may be queued. Further requests wait for space.
const REQUESTS_WAITING: usize = 64;

/// A summary of the runner's session.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Presence {
    /// The node's current session. Without one, only children whose `on_disconnect` allows it may run.
    pub session: Option<SessionId>,
    /// The number of children that had a process on this node when it last asked to renew its lease.
    pub children: usize,
    /// The longest time that the lease has gone without a renewal in the last minute.
    pub lease_age: Option<Duration>,
    /// The length of the lease of the current session.
    pub lease: Option<Duration>,
    /// The number of leases that this process has lost, by reason.
    pub losses: LeaseLosses,
    /// Whether children of an earlier session run here, and the cluster does not list them under a new one yet.
    pub has_survivors: bool,
}

/// A handle to the runner.
#[derive(Debug, Clone)]
pub struct RunnerHandle {
    requests: mpsc::Sender<SignalRequest>,
    presence: watch::Receiver<Presence>,
    /// Begins a handover, and shows its progress.
    pub handover: HandoverControl,
}

/// A request to send a signal to a child.
#[derive(Debug)]
pub(super) struct SignalRequest {
    path: Path,
    signal: Signal,
    reply: SignalReply,
}

impl RunnerHandle {
    /// Creates a handle, and the runner's ends of its channels.
    pub(super) fn new() -> (Self, mpsc::Receiver<SignalRequest>, watch::Sender<Presence>) {
        let (requests, asked) = mpsc::channel(REQUESTS_WAITING);
        let (sender, presence) = watch::channel(Presence::default());
        (
            Self {
                requests,
                presence,
                handover: HandoverControl::default(),
            },
            asked,
            sender,
        )
    }

    /// The current session, and the number of running children.
    pub fn presence(&self) -> Presence {
        self.presence.borrow().clone()
    }

    /// Sends a signal to the child at `path`. Fails with [`io::ErrorKind::NotFound`] if that child does not run on this
    /// node.
    pub async fn signal(&self, path: Path, signal: Signal) -> io::Result<Signalled> {
        let (reply, mut answer) = oneshot::channel();
        _ = self.requests.send(SignalRequest { path, signal, reply }).await;
        // A request that is sent while the runner ends may stay in the queue, so its channel would never close.
        let answer = tokio::select! {
            biased;
            answer = &mut answer => answer.ok(),
            () = self.requests.closed() => answer.try_recv().ok(),
        };
        answer.unwrap_or_else(|| Err(io::Error::other("the node is stopping")))
    }

    /// A handle without a runner, for tests that send no requests.
    pub fn detached() -> Self {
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

    pub(super) fn publish_presence(&self) {
        let (children, lease) = match &self.state {
            SessionState::Held(session) => (session.runs.count(), Some(&session.lease)),
            SessionState::Asking(_) => (self.survivors.runs.count(), None),
        };
        self.presence.send_replace(Presence {
            session: self.session(),
            children,
            lease_age: lease.map(Lease::recent_peak_age),
            lease: lease.map(Lease::length),
            losses: self.losses.clone(),
            has_survivors: match &self.state {
                SessionState::Held(session) => session.adoption.is_some(),
                SessionState::Asking(_) => children > 0,
            },
        });
    }

    pub(super) fn handle_signal_request(&mut self, request: SignalRequest) {
        let SignalRequest { path, signal, reply } = request;
        match self.runs().running(&path) {
            Some(incarnation) => self.processes.order(ChildOrder::Signal(incarnation, signal, reply)),
            None => {
                _ = reply.send(Err(io::Error::new(
                    io::ErrorKind::NotFound,
                    format!("nothing runs here at {path}"),
                )));
            }
        }
    }
}
