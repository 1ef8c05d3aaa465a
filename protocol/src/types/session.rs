//! The messages that a runner and the leader exchange in a session. See `docs/design.md#sessions-and-leases`.
//!
//! ```text
//!   runner ── Ask, Holds ──► every voter                                       over three streams to each:
//!   runner ── Observe ──► the leader while it answers, else every voter        Session
//!   runner ◄── Granted, Desired, Applied ── the confirmed leader only          Session
//!   runner ── Beat ──► ◄── Answer                                              Lease
//!   runner ── Holds ──► ◄── Hands                                              Mail
//! ```
//!
//! The streams are independent, so leases are renewed and children start and stop however many messages are in transit.
//! No order is needed between the streams. A delivery never arrives before its run, because only ready runs get
//! deliveries. A worker's settlements and its exit share one stream and one numbering, so they stay in order.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::types::cause::Exit;
use crate::types::codec::table as added;
use crate::types::ids::{Incarnation, NodeName, Path, SessionId};
use crate::types::mail::{Hand, Readiness, Settlement};
use crate::types::service::{RoutingTable, ServiceRoutes};
use crate::types::signal::Signal;
use crate::types::spec::{Enforcement, Label, ProcessSpec, Shutdown};

/// A message from a runner to the voters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunnerWord {
    /// Requests a session. The runner repeats this until one is granted.
    Ask(SessionRequest),
    /// Asks for the lease to be renewed.
    Beat {
        /// The session.
        session: SessionId,
        /// The number of the beat, which grows within a session.
        number: u64,
        /// The number of the newest beat of this session that was answered; 0 before the first.
        answered: u64,
        /// How long ago, by the runner's clock, that newest answered beat was sent.
        answered_age: Duration,
    },
    /// Reports an observation. The runner repeats its observations in order until [`LeaderWord::Applied`] confirms
    /// them.
    Observe {
        /// The session.
        session: SessionId,
        /// The number of the observation. Each session counts from 1 without gaps.
        number: u64,
        /// What happened.
        observation: Observation,
    },
    /// Names the runner's session on the streams that carry no beats.
    Holds {
        /// The session.
        session: SessionId,
        /// The number of the newest delivery that the runner has received in this session. It still needs the later
        /// ones.
        hand: u64,
        /// The bytes of unsettled messages for which the node has memory. `None` sets no limit.
        #[serde(default, with = "added::DeliveryWindow")]
        window: Option<u64>,
    },
    /// The first message on a session stream, from protocol version 2 on.
    Build(Build),
}

/// The program that a node runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "json", derive(utoipa::ToSchema))]
pub struct Build {
    /// The version of the package and the id of the executable, as `pando-node --version` prints them.
    pub name: String,
    /// The newest version of the rules that the program knows.
    pub rules: u32,
    /// The limits that the node can enforce.
    #[serde(default, with = "added::BuildEnforces")]
    pub enforces: Option<Arc<Enforcement>>,
}

/// A node's request for a session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionRequest {
    /// The node. It must be the name in the node's certificate.
    pub node: NodeName,
    /// A random number that identifies this request, so that a repeated request is granted only once.
    pub nonce: u64,
    /// The `host:port` at which the node answers.
    pub address: String,
    /// Whether the node is a voter or an agent.
    pub role: NodeRole,
    /// The labels of the node, sorted.
    pub labels: Vec<Label>,
    /// The capacity of the node, in slots.
    pub slots: u32,
    /// The process id of the node.
    pub pid: u32,
    /// Earlier sessions of this node that are proven to be over. Either the node holds the lock that their guard held
    /// and found none of their processes, or the machine has rebooted since.
    pub proven_over: Vec<SessionId>,
    /// The sessions in `proven_over` that ended in an orderly shutdown of the node. Their runs count as stopped, not as
    /// lost.
    pub stopped: Vec<SessionId>,
}

/// The role of a node in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "json", derive(utoipa::ToSchema))]
pub enum NodeRole {
    /// Takes part in Raft and runs children.
    Voter,
    /// Runs children only.
    Agent,
}

/// A runner's report to the leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Observation {
    /// The process was started.
    Started {
        /// The child.
        path: Path,
        /// The run.
        incarnation: Incarnation,
        /// The process id on the node.
        pid: u32,
        /// Whether the run is ready at once, because its spec has no readiness check.
        is_ready: bool,
    },
    /// The process is ready.
    Ready {
        /// The child.
        path: Path,
        /// The run.
        incarnation: Incarnation,
    },
    /// The whole process tree is gone.
    Exited {
        /// The child.
        path: Path,
        /// The run.
        incarnation: Incarnation,
        /// How the run ended.
        exit: Exit,
        /// The deliveries that a worker had started but not settled. Their messages are suspected of causing the exit.
        started: Vec<u64>,
    },
    /// The run was asked to end before it started; the runner promises that it never will start.
    NeverStarted {
        /// The child.
        path: Path,
        /// The run.
        incarnation: Incarnation,
    },
    /// The node is shutting down. The cluster must place nothing more on it, and must stop its children.
    Leaving,
    /// The node has stopped all children, and will start none in this session. The session is over.
    Left,
    /// Lists all runs of the node's earlier sessions that still run or have an exit to report. They continue under this
    /// session. The key `on_disconnect` says which runs outlive their lease. Without any runs, this marks the start of
    /// the session: once it is applied, runs that may outlive the lease can start.
    Kept {
        /// The earlier sessions, which are over.
        sessions: Vec<SessionId>,
        /// The runs that continue under this session.
        runs: Vec<Ending>,
    },
    /// A worker is ready for messages. Each run reports this once, before it settles anything.
    WorkerReady {
        /// The worker.
        path: Path,
        /// The run.
        incarnation: Incarnation,
        /// How the worker wants to receive messages.
        readiness: Readiness,
    },
    /// Workers have settled these deliveries.
    Settled(Vec<Settlement>),
    /// A node that shuts down stops this run without an order, because no leader answers or time is short. A node also
    /// reports this if its guard stops a run for `stop_after`. An exit without this report or an order counts as the
    /// process's own.
    Stopping {
        /// The child.
        path: Path,
        /// The run.
        incarnation: Incarnation,
    },
    /// A run has failed its liveness check too often, or has passed it for the first time since its start or since then.
    Checked {
        /// The child.
        path: Path,
        /// The run.
        incarnation: Incarnation,
        /// What the check did, as the rest of a sentence that begins with "the check". `None` if it passed.
        failure: Option<String>,
    },
    /// The process of a run with `on_disconnect = "continue"` ended while its node was cut off, and the node starts it again.
    Restarted(Box<LocalRestart>),
    /// A ready run has failed the readiness check that `ready.every` repeats, or has passed it again.
    Rechecked {
        /// The child.
        path: Path,
        /// The run.
        incarnation: Incarnation,
        /// What the check did, as the rest of a sentence that begins with "the check". `None` if it passed.
        failure: Option<String>,
    },
}

/// One or more restarts that a node decided on by itself. The run keeps its incarnation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LocalRestart {
    /// The child.
    pub path: Path,
    /// The run.
    pub incarnation: Incarnation,
    /// How the last of the processes ended.
    pub exit: Exit,
    /// What the liveness check did, if the node stopped the process for that reason.
    pub failure: Option<String>,
    /// The delay before the next start.
    pub delay: Duration,
    /// How many restarts this report stands for.
    pub count: u32,
    /// When the first process ended, in milliseconds since the Unix epoch by the node's clock.
    pub first: u64,
    /// When the last one ended.
    pub last: u64,
}

impl LocalRestart {
    /// A single restart at this time, of a run that has not failed its liveness check.
    pub fn new(path: Path, incarnation: Incarnation, exit: Exit, delay: Duration, at: u64) -> Self {
        Self { path, incarnation, exit, failure: None, delay, count: 1, first: at, last: at }
    }
}

/// A message from the confirmed leader to a runner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaderWord {
    /// A session is granted. Its lease counts from when the runner sent the request with this nonce.
    Granted {
        /// The nonce of the request.
        nonce: u64,
        /// The session.
        session: SessionId,
    },
    /// The request for a session is refused.
    Refused {
        /// The nonce of the request.
        nonce: u64,
        /// The reason, and what to do.
        why: String,
    },
    /// Renews the lease from the moment at which the runner sent the beat. The leader sends this only after a proof of
    /// its leadership that began after the beat arrived.
    Answer {
        /// The session.
        session: SessionId,
        /// The number of the beat.
        number: u64,
    },
    /// The session has ended, and cannot be renewed.
    Over {
        /// The session.
        session: SessionId,
    },
    /// The runs that the node should have.
    Desired(Desired),
    /// The observations up to this number are applied, or never can be. The runner may forget them.
    Applied {
        /// The session.
        session: SessionId,
        /// The number of the last such observation.
        through: u64,
    },
    /// The current members of Raft, to which the runner sends its beats from now on.
    Members(Members),
    /// Deliveries for the workers of this session, in order of number. A delivery may arrive more than once.
    Hands {
        /// The session.
        session: SessionId,
        /// The deliveries.
        hands: Vec<Hand>,
    },
    /// A part of a desired state that does not fit into one frame. The last part comes as [`LeaderWord::Desired`].
    Part(Desired),
    /// The changes of the desired state since the last one on this stream. Runners of the first release never get this.
    Changes(DesiredChanges),
    /// Where the services run. Only runners that know version 5 of the rules get this.
    Routes(Arc<ServiceRoutes>),
    /// Takes the place of [`Self::Routes`] for runners that know version 7 of the rules.
    Routing(Arc<RoutingTable>),
    /// The version of the rules that the cluster uses. It comes before the first [`Self::Hands`] under that version. Only
    /// runners that know version 7 of the rules get this.
    Rules(u32),
}

impl LeaderWord {
    /// Splits a desired state into two messages. Returns `None` if this message cannot be split.
    pub fn halves(mut self) -> Option<[Self; 2]> {
        let (Self::Desired(whole) | Self::Part(whole) | Self::Changes(DesiredChanges { changed: whole, .. })) =
            &mut self
        else {
            return None;
        };
        let Desired { session, index, run, end } = whole;
        if run.len() + end.len() < 2 {
            return None;
        }
        let run = run.drain(..run.len() / 2).collect();
        let end = end.drain(..end.len().div_ceil(2)).collect();
        let first = Desired { session: *session, index: *index, run, end };
        Some([Self::Part(first), self])
    }
}

/// The members of Raft as of one log entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    /// The index of that entry. A runner ignores a list that is older than the one it has.
    pub index: u64,
    /// The voters and learners. Two have the same name while a voter's lost Raft id is being replaced.
    pub members: Vec<Member>,
}

/// A voter or learner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The name of the node.
    pub name: NodeName,
    /// The Raft id of the node.
    pub raft_id: u64,
    /// The `host:port` at which the node answers.
    pub address: String,
    /// Whether the node counts for majorities.
    pub votes: bool,
}

/// The runs that a node should have in one session, derived from the replicated state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Desired {
    /// The session of the node.
    pub session: SessionId,
    /// The log index of the replicated state. A runner ignores a desired state that is older than its current one.
    pub index: u64,
    /// The runs that should exist, in order of path.
    pub run: Vec<Wanted>,
    /// The runs that should end. The runner stops each one and reports its exit, or promises never to start it.
    pub end: Vec<Ending>,
}

impl Desired {
    /// Joins this last part with the earlier `parts`. Parts of another session or index are dropped.
    #[must_use]
    pub fn after(mut self, parts: Vec<Self>) -> Self {
        let mut run = Vec::new();
        let mut end = Vec::new();
        for part in parts.into_iter().filter(|part| (part.session, part.index) == (self.session, self.index)) {
            run.extend(part.run);
            end.extend(part.end);
        }
        run.append(&mut self.run);
        end.append(&mut self.end);
        Self { run, end, ..self }
    }
}

/// The difference between two [`Desired`] states of one session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DesiredChanges {
    /// The log index of the older state.
    pub since: u64,
    /// The newer state, with only those runs that are new or have changed.
    pub changed: Desired,
    /// The runs that the newer state does not name any more.
    pub gone: Vec<Incarnation>,
}

/// A run that should exist on a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wanted {
    /// The child.
    pub path: Path,
    /// The run.
    pub incarnation: Incarnation,
    /// The previous run of the child, if it ran on this node in the same session. `delay` then counts from its exit.
    /// With `None`, `delay` counts from the moment at which the runner receives this run.
    pub after: Option<Incarnation>,
    /// How long to wait before the start.
    pub delay: Duration,
    /// The spec of the process.
    pub spec: Arc<ProcessSpec>,
}

/// Names a run that should end, or that continues under another session.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ending {
    /// The child.
    pub path: Path,
    /// The run.
    pub incarnation: Incarnation,
    /// How to stop the run, if a new spec has changed that since its start.
    #[serde(default, with = "added::EndingStop")]
    pub stop: Option<(Signal, Shutdown)>,
}

/// The report of a dead node's guard that all runs of a session are gone. It goes to any voter, over TLS on TCP.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Obituary {
    /// The node. It must be the name in the certificate.
    pub node: NodeName,
    /// The session.
    pub session: SessionId,
    /// A description of how the node's process ended.
    pub how: String,
}

/// The answer to an obituary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ObituaryReply {
    /// The obituary is in the log.
    Recorded,
    /// This voter does not lead, and knows no leader. The guard should try again, or try another voter.
    NotLeader,
    /// The obituary is invalid, and a retry will not help.
    Refused,
}
