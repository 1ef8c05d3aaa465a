//! Provides a stand-in for Raft in tests. It applies commands directly to one state, on virtual time.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use pando_protocol::ids::{NodeName, SessionId};
use pando_protocol::rejection::Rejection;
use pando_protocol::session::{NodeRole, Observation, SessionRequest};
use pando_supervision::{Cluster, Command, Done, Stamp, apply};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{LeaseGrowth, LeaseTask, LeaseTaskHandle};
use crate::control::{Control, ControlEnds, Leadership, NotProposed, Proof, Proposal, Published, QuorumCheck};

pub const LEASE: Duration = Duration::from_secs(2);

/// A proposed command. The number, if present, is the only period of leadership (epoch) in which it may be written.
type Proposed = (Option<u64>, Command);

/// A stand-in for Raft that applies commands directly. A test can change its switches while it runs, to inject
/// failures.
#[derive(Debug)]
pub struct FakeControlPlane {
    pub control: Control,
    pub lease_task: LeaseTaskHandle,
    /// Whether proposed commands are applied. If false, each is dropped and answered with `NotProposed::Unknown`.
    pub commits: Arc<AtomicBool>,
    /// Whether requests to confirm this node's leadership succeed.
    pub proves: Arc<AtomicBool>,
    /// The kind of each request to confirm this node's leadership, in order.
    pub proofs: Arc<Mutex<Vec<Proof>>>,
    /// Whether the report of a process's exit is rejected as if the state machine had panicked.
    pub panics_on_exit: Arc<AtomicBool>,
    /// While this is true, proposed commands wait and get no outcome.
    pub stalls: watch::Sender<bool>,
    /// All proposed commands, in order.
    pub proposed: Arc<Mutex<Vec<Proposed>>>,
    led: watch::Sender<Leadership>,
}

impl FakeControlPlane {
    /// Starts the fake as the leader, together with its lease task. Call this only inside [`simulated`].
    pub fn start() -> Self {
        let began = Instant::now();
        let first = Published {
            cluster: Cluster::default(),
            applied: None,
            membership: Arc::default(),
            at: Instant::now(),
            panics: 0,
        };
        let (publish, published) = watch::channel(first);
        let own = "n9".parse().unwrap();
        let quorum_check = QuorumCheck::new(|| false);
        let (control, ends) = Control::new(own, published, Default::default(), Default::default(), quorum_check);
        let ControlEnds {
            proposals: mut waiting,
            mail: mut mailed,
            proofs: mut asked,
            leadership: led,
            ..
        } = ends;
        led.send_replace(Leadership {
            leader: None,
            term: 1,
            leads: true,
            epoch: 1,
            votes: true,
            without_since: None,
            changed_at: Instant::now(),
        });
        let (_, obituaries) = mpsc::channel(1);
        let (lease_task, handle) = LeaseTask::new(
            control.clone(),
            LEASE,
            Some(LeaseGrowth::for_beat(LEASE / 10)),
            obituaries,
            CancellationToken::new(),
        );
        drop(tokio::spawn(lease_task.run()));
        drop(tokio::spawn(control.clone().signal_node_changes()));
        let plane = Self {
            control,
            lease_task: handle,
            commits: Arc::new(AtomicBool::new(true)),
            proves: Arc::new(AtomicBool::new(true)),
            proofs: Arc::default(),
            panics_on_exit: Arc::new(AtomicBool::new(false)),
            stalls: watch::Sender::new(false),
            proposed: Arc::default(),
            led,
        };
        let commits = plane.commits.clone();
        let panics_on_exit = plane.panics_on_exit.clone();
        let proposed = plane.proposed.clone();
        let mut stalls = plane.stalls.subscribe();
        drop(tokio::spawn(async move {
            loop {
                let next = tokio::select! {
                    biased;
                    next = waiting.recv() => next,
                    next = mailed.recv() => next,
                };
                let Some(Proposal {
                    command, reply, epoch, ..
                }) = next
                else {
                    return;
                };
                proposed.lock().unwrap().push((epoch, command.clone()));
                if stalls.wait_for(|stalls| !stalls).await.is_err() {
                    return;
                }
                let is_exit = matches!(
                    &command,
                    Command::Observe {
                        observation: Observation::Exited { .. },
                        ..
                    }
                );
                let outcome = if !commits.load(Ordering::Relaxed) {
                    Err(NotProposed::Unknown)
                } else if is_exit && panics_on_exit.load(Ordering::Relaxed) {
                    Ok(Err(Rejection::Internal("a rule panicked".into())))
                } else {
                    let mut cluster = publish.borrow().cluster.clone();
                    let stamp = Stamp {
                        at: began.elapsed(),
                        wall: 0,
                    };
                    let outcome = apply(&mut cluster, stamp, command).outcome;
                    publish.send_modify(|published| published.cluster = cluster);
                    Ok(outcome)
                };
                _ = reply.send(outcome);
            }
        }));
        let proves = plane.proves.clone();
        let proofs = plane.proofs.clone();
        drop(tokio::spawn(async move {
            while let Some(question) = asked.recv().await {
                proofs.lock().unwrap().push(question.proof_kind);
                tokio::time::sleep(Duration::from_millis(20)).await;
                _ = question.reply.send(proves.load(Ordering::Relaxed));
            }
        }));
        plane
    }

    /// Grants a session in the state, without notifying the lease task or the session's node.
    pub async fn grant(&self, nonce: u64) -> SessionId {
        match self.control.propose(Command::GrantSession(request(nonce))).await {
            Ok(Ok(Done::Granted(session))) => session,
            other => panic!("{other:?}"),
        }
    }

    pub fn has_session(&self, session: SessionId) -> bool {
        self.control.cluster().session(&node(), session).is_some()
    }

    /// How often the end of a session was proposed.
    pub fn ends_proposed(&self) -> usize {
        let proposed = self.proposed.lock().unwrap();
        proposed
            .iter()
            .filter(|(_, command)| matches!(command, Command::EndSession { .. } | Command::EndSessions(_)))
            .count()
    }

    /// The sequence numbers of the node's reports (observations) that were proposed.
    pub fn observations_proposed(&self) -> Vec<u64> {
        let proposed = self.proposed.lock().unwrap();
        let number = |(_, command): &Proposed| match command {
            Command::Observe { number, .. } => Some(*number),
            _ => None,
        };
        proposed.iter().filter_map(number).collect()
    }

    /// The nonces of the sessions that were proposed.
    pub fn grants_proposed(&self) -> Vec<u64> {
        self.grants().into_iter().map(|(_, nonce)| nonce).collect()
    }

    /// The period of leadership (epoch) to which each proposed grant of a session was bound.
    pub fn epochs_of_grants(&self) -> Vec<Option<u64>> {
        self.grants().into_iter().map(|(epoch, _)| epoch).collect()
    }

    fn grants(&self) -> Vec<(Option<u64>, u64)> {
        let proposed = self.proposed.lock().unwrap();
        let nonce = |(epoch, command): &Proposed| match command {
            Command::GrantSession(request) | Command::GrantKnownSession { request, .. } => {
                Some((*epoch, request.nonce))
            }
            _ => None,
        };
        proposed.iter().filter_map(nonce).collect()
    }

    /// Makes the leader lose or regain its majority.
    pub fn set_quorum(&self, has_quorum: bool) {
        self.led
            .send_modify(|led| led.without_since = (!has_quorum).then(Instant::now));
    }

    /// Begins a new leadership of the same node.
    pub fn lead_again(&self) {
        self.led.send_modify(|led| led.epoch += 1);
    }
}

pub fn node() -> NodeName {
    "n1".parse().unwrap()
}

pub fn request(nonce: u64) -> SessionRequest {
    SessionRequest {
        node: node(),
        nonce,
        address: "n1:1".into(),
        role: NodeRole::Agent,
        labels: vec![],
        slots: 8,
        pid: 1,
        proven_over: vec![],
        stopped: vec![],
    }
}

/// Runs a test on virtual time.
pub fn simulated(test: impl Future<Output = ()>) {
    pando_node_host::threads::on_paused_time(test);
}
