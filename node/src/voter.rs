//! The control plane of a voter: storage, Raft and its tasks, and the handle to them.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, anyhow};
use futures_util::FutureExt;
use pando_supervision::Command;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::config::Config;
use crate::control::{
    CHANGES_WAITING, ChangeRequest, Control, Leadership, MailLane, PROOFS_WAITING, PROPOSALS_WAITING, ProofRequest,
    Proposal, RaftQuestion, members_of,
};
use crate::directory::Directory;
use crate::instruments::Instruments;
use crate::memory::Memory;
use crate::memory::capacity::Capacities;
use crate::node::Resources;
use crate::peer::{OtherNodes, PeerAnswer, PeerCall};
use crate::raft::config::{RaftTimes, raft_config};
use crate::raft::fatal::reason;
use crate::raft::network::{Deadlines, Network};
use crate::raft::proposer::Proposer;
use crate::raft::service::{Evidence, Service};
use crate::raft::state_machine::{EventFeed, Published, Rules, StateMachine};
use crate::raft::votes::{Election, VotingLog};
use crate::raft::{Raft, bootstrap, campaign, leadership, members, pace, progress, questions, raising, standing};
use crate::sessions::MARGIN;
use crate::storage::identity::DataFolder;
use crate::storage::log::{Cut, LogOptions, LogStore};
use crate::storage::retention::{Limits, OnDisk, Retention};
use crate::storage::snapshot::{Snapshot, SnapshotStore};
use crate::threads::Pool;
use crate::transport::{Credentials, Peers};
use crate::troubles::WallClock;
use crate::wakeups::HeartbeatTimer;

/// Raft with the node's storage.
pub type NodeRaft = Raft;
/// What serves the Raft streams of other voters.
pub type NodeService = Service<StateMachine, SnapshotStore>;

/// The running control plane.
pub struct ControlPlane {
    /// The handle to the replicated state.
    pub control: Control,
    /// Serves the Raft streams of other voters.
    pub service: NodeService,
    /// Raft itself, for the end.
    pub raft: NodeRaft,
    /// The log, for backups without a leader.
    pub log: LogStore,
    failed: watch::Receiver<Option<String>>,
    tasks: JoinSet<()>,
}

impl ControlPlane {
    /// Opens what the node kept and starts Raft on it.
    ///
    /// # Errors
    /// Damage on disk, with the place; another process with the folder open; a configuration that Raft refuses.
    pub async fn start(resources: &Resources) -> Result<Self> {
        let Resources { config, folder, disk, credentials, peers, directory, memory, troubles, stop, .. } = resources;
        let rules = Rules { known: config.rules, ..RULES };
        let (mut storage, machine) = VoterStorage::open(config, folder, memory, rules)?;
        storage.log = storage.log.on(disk.clone());
        let state_ended = machine.end();
        let raft = start_raft(machine, &storage, config, folder, credentials, peers).await?;
        let (control, ends) = make_control(config, &storage, &raft);
        let mut parts = VoterTasks { raft: &raft, control: &control, config, peers, stop, tasks: JoinSet::new() };
        parts.propose(ends.proposed, ends.mailed, memory, troubles.clock.clone());
        parts.lead(ends.asked, credentials, directory, &storage.election);
        parts.manage_members(ends.wanted);
        parts.raise_rules();
        let mut tasks = parts.tasks;
        let watch = progress::watch(raft.clone(), control.clone(), troubles.clone());
        tasks.spawn(stop.clone().run_until_cancelled_owned(watch).map(drop));
        tasks.spawn(questions::answer(raft.clone(), folder.raft_id(), ends.about_raft, TRANSFER_LIMIT, stop.clone()));

        let VoterStorage { log, snapshots, published, election, .. } = storage;
        let (fail, failed) = watch::channel(None);
        let retention = Retention {
            log: log.clone(),
            snapshots: snapshots.clone(),
            limits: Limits::for_size(config.log_bytes),
            wall,
            kept: ends.on_disk,
        };
        let evidence = Evidence::default();
        if peers.affiliation().id().is_some() {
            evidence.note();
        }
        let beginning = beginning(config, &evidence);
        let follow = leadership::follow(
            raft.clone(),
            !config.joins,
            directory.watch(),
            published,
            ends.led,
            // After this the others have elected another one, where they could.
            config.times.election_max * 2,
            state_ended,
            stop.clone(),
        );
        let (affiliation, disk) = (peers.affiliation().clone(), disk.clone());
        let follow = async move {
            tokio::select! {
                biased;
                why = crate::cluster_id::until_superseded(&affiliation, &disk) => Err(why),
                ended = follow => ended,
            }
        };
        tasks.spawn(watch_over(raft.clone(), peers.clone(), beginning, retention, follow, fail, stop.clone()));
        let name = config.name.clone();
        let service = Service::new(raft.clone(), snapshots, name, directory.clone(), evidence, rules.known);
        let service = service.sharing(election).protecting(log.clone());
        Ok(Self { control, service, raft, log, failed, tasks })
    }

    /// Why the control plane cannot go on, once that is so: the process must end then. Its tasks end only with the node, so
    /// that one which ends before is a reason too.
    pub async fn ended(&mut self) -> String {
        let Self { failed, tasks, .. } = self;
        let mut reason = failed.clone();
        tokio::select! {
            biased;
            why = failed.wait_for(Option::is_some) => {
                why.ok().and_then(|why| why.clone()).unwrap_or_else(|| "its watch has ended".into())
            }
            Some(ended) = tasks.join_next() => match ended {
                // Where Raft has ended, its tasks may notice before the reason is told.
                Ok(()) => match tokio::time::timeout(REASON_LIMIT, reason.wait_for(Option::is_some)).await {
                    Ok(Ok(why)) => why.clone().unwrap_or_default(),
                    _ => "one of its tasks has ended".into(),
                },
                Err(panicked) => format!("one of its tasks panicked, which is a bug: {panicked}"),
            },
        }
    }

    /// Ends Raft, and waits for its tasks. `stop` must be cancelled before.
    pub async fn end(mut self) {
        _ = tokio::time::timeout(END_LIMIT, async {
            _ = self.raft.shutdown().await;
            _ = self.log.sync().await;
            while self.tasks.join_next().await.is_some() {}
        })
        .await;
    }
}

/// What a voter has on disk, and the state that it has loaded from there.
pub struct VoterStorage {
    /// The Raft log.
    pub log: LogStore,
    /// The snapshots.
    pub snapshots: SnapshotStore,
    /// The state after the last applied entry.
    pub published: watch::Receiver<Published>,
    /// The events of applied entries.
    pub events: EventFeed,
    /// The measurements of log and state machine.
    pub instruments: Instruments,
    /// Whether a vote is being written.
    pub election: Election,
}

impl VoterStorage {
    /// Opens snapshot and log, and checks that they fit together. Also returns the state machine, for Raft.
    ///
    /// # Errors
    /// If a file is damaged or needs newer rules.
    #[expect(clippy::disallowed_methods, reason = "at the start of a node, before any lease")]
    pub fn open(config: &Config, folder: &DataFolder, memory: &Memory, rules: Rules) -> Result<(Self, StateMachine)> {
        let snapshots = SnapshotStore::open(folder.path()).context("cannot open the snapshot")?;
        let instruments = Instruments::default();
        let (machine, published, events) =
            StateMachine::open(snapshots.clone(), rules).context("cannot load the snapshot")?;
        let options = LogOptions::for_size(config.log_bytes).within_memory(memory.reading().usable);
        let log = LogStore::open(&folder.log(), &options).context("cannot open the log")?;
        for Cut { path, offset, bytes } in log.cuts() {
            tracing::warn!(
                file = %path.display(), offset, bytes,
                "the log ended inside a record, which happens after a crash or on a full disk: that end was cut; the \
                 record was never acknowledged, and the leader sends any missing entries, so there is nothing to do"
            );
        }
        let log = log.noting(instruments.sync.clone());
        let snapshot = published.borrow().applied.map(|applied| applied.index);
        log.ensure_follows(snapshot).context("cannot use the log")?;
        log.ensure_known_rules(snapshot, rules.known).context("cannot use the log")?;
        Ok((Self { log, snapshots, published, events, instruments, election: Election::default() }, machine))
    }
}

async fn start_raft(
    machine: StateMachine,
    storage: &VoterStorage,
    config: &Config,
    folder: &DataFolder,
    credentials: &Credentials,
    peers: &Peers,
) -> Result<NodeRaft> {
    let VoterStorage { log, instruments, election, .. } = storage;
    let times = config.times;
    let raft_times =
        RaftTimes { heartbeat: times.heartbeat, election_min: times.election_min, election_max: times.election_max };
    let raft_config = raft_config(credentials.now().cluster(), &raft_times)
        .validate()
        .context("the Raft timeouts are inconsistent")?;
    let network = Network::<Snapshot>::new(peers.clone(), Deadlines::of(times.heartbeat, times.election_max));
    let network = network.sharing(election.clone(), instruments.replication.clone());
    let log = VotingLog::new(log.clone(), folder.raft_id(), election.clone(), times.election_max);
    NodeRaft::new(folder.raft_id(), Arc::new(raft_config), network, log, machine.noting(instruments.clone()))
        .await
        .map_err(|fatal| anyhow!("raft does not start: {}", reason(&fatal)))
}

/// The other ends of the channels in a [`Control`].
struct ControlEnds {
    proposed: mpsc::Receiver<Proposal>,
    mailed: mpsc::Receiver<Proposal>,
    asked: mpsc::Receiver<ProofRequest>,
    about_raft: mpsc::Receiver<RaftQuestion>,
    wanted: mpsc::Receiver<ChangeRequest>,
    led: watch::Sender<Leadership>,
    on_disk: watch::Sender<OnDisk>,
}

fn make_control(config: &Config, storage: &VoterStorage, raft: &NodeRaft) -> (Control, ControlEnds) {
    let VoterStorage { published, events, instruments, .. } = storage;
    let (proposals, proposed) = mpsc::channel(PROPOSALS_WAITING);
    let (mail, mailed) = MailLane::new();
    let (proofs, asked) = mpsc::channel(PROOFS_WAITING);
    let (asking, about_raft) = mpsc::channel(64);
    let (changes, wanted) = mpsc::channel(CHANGES_WAITING);
    let (led, leadership) = watch::channel(leadership::unknown());
    let (disk_usage, on_disk) = watch::channel(OnDisk::default());
    // Between two heartbeats of a quiet leader nobody answers anything.
    let is_followed = leadership::is_followed(raft, config.times.heartbeat * 2);
    let control = Control {
        builds: Default::default(),
        routes: Default::default(),
        own: config.name.clone(),
        proposals,
        mail,
        proofs,
        is_followed,
        questions: asking,
        changes,
        published: published.clone(),
        leadership,
        events: events.clone(),
        instruments: instruments.clone(),
        on_disk,
    };
    (control, ControlEnds { proposed, mailed, asked, about_raft, wanted, led, on_disk: disk_usage })
}

/// Starts the tasks that work beside Raft.
struct VoterTasks<'a> {
    raft: &'a NodeRaft,
    control: &'a Control,
    config: &'a Config,
    peers: &'a Peers,
    stop: &'a CancellationToken,
    tasks: JoinSet<()>,
}

impl VoterTasks<'_> {
    /// Writes commands to the log, as long as the voters have memory for them.
    fn propose(
        &mut self,
        proposed: mpsc::Receiver<Proposal>,
        mailed: mpsc::Receiver<Proposal>,
        memory: &Memory,
        wall: WallClock,
    ) {
        let Self { raft, control, config, peers, stop, ref mut tasks } = *self;
        let Control { published, instruments, .. } = control;
        let capacities = Capacities::new(config.name.clone(), memory.clone());
        tasks.spawn(ask_capacities(capacities.clone(), control.clone(), peers.clone(), stop.clone()));
        let proposer = Proposer {
            raft: raft.clone(),
            published: published.clone(),
            leadership: control.leadership.clone(),
            proposals: proposed,
            mail: mailed,
            wall,
            doubts_nodes_for: config.times.lease + MARGIN + Duration::from_secs(1),
            took: instruments.commit.clone(),
            capacities,
            stop: stop.clone(),
        };
        tasks.spawn_on(proposer.run(), &Pool::Work.handle());
    }

    /// Confirms this voter's leadership, paces its heartbeats, and starts an election if the leader dies.
    fn lead(
        &mut self,
        asked: mpsc::Receiver<ProofRequest>,
        credentials: &Credentials,
        directory: &Directory,
        election: &Election,
    ) {
        let Self { raft, control, config: Config { times, .. }, stop, ref mut tasks, .. } = *self;
        tasks.spawn(leadership::prove(raft.clone(), asked, times.election_max, stop.clone()));
        let timer = HeartbeatTimer::new().ok();
        tasks.spawn(pace::keep(raft.clone(), times.heartbeat, times.election_min, timer, stop.clone()));
        tasks.spawn(standing::tell(raft.clone(), control.clone(), directory.clone(), stop.clone()));
        let (held, _) = watch::channel(None);
        tasks.spawn(campaign::watch_leader(
            raft.clone(),
            credentials.clone(),
            times.election_max,
            election.clone(),
            held,
            stop.clone(),
        ));
    }

    /// Adds and removes voters.
    fn manage_members(&mut self, wanted: mpsc::Receiver<ChangeRequest>) {
        let Self { raft, control: Control { published, .. }, config, peers, stop, ref mut tasks } = *self;
        let (state, ruled) = (published.clone(), published.clone());
        let keeper = members::Keeper {
            raft: raft.clone(),
            neighbours: peers.clone(),
            configured: config.voters.clone(),
            session_is_over: config.times.lease + MARGIN,
            // What is kept may run on after a lease, and knows nothing of Raft.
            leases: Box::new(move |name| state.borrow().cluster.nodes.get(name).map_or(0, |node| node.leases())),
            rules: Box::new(move || ruled.borrow().cluster.head.rules),
            changes: wanted,
            stop: stop.clone(),
        };
        tasks.spawn(keeper.run());
    }

    /// Switches the cluster to newer rules once all voters know them.
    fn raise_rules(&mut self) {
        let Self { raft, control, config, peers, stop, ref mut tasks } = *self;
        let known = config.rules;
        let (leading, raising) = (control.clone(), control.clone());
        let behind = async move || leading.leads_by_rules_below(known).await;
        let propose = async move |version| {
            tracing::info!(version, "every voter knows newer rules: switching the cluster to them");
            // Where it leads no more the next leader asks anew.
            _ = raising.propose(Command::RaiseRules(version)).await;
        };
        tasks.spawn(raising::raise(
            raft.clone(),
            peers.clone(),
            known,
            raising::ASK_EVERY,
            behind,
            propose,
            stop.clone(),
        ));
    }
}

fn beginning(config: &Config, evidence: &Evidence) -> bootstrap::Beginning {
    bootstrap::Beginning {
        own: config.name.clone(),
        configured: config.voters.clone(),
        joins: config.joins,
        advertise: config.advertise.clone(),
        evidence: evidence.clone(),
        listens: LISTENS.max(config.times.heartbeat * 4),
    }
}

/// The tasks whose end is the end of the process: what follows Raft's core, the beginning of the cluster, and the bounds of the log.
async fn watch_over(
    raft: NodeRaft,
    peers: Peers,
    beginning: bootstrap::Beginning,
    retention: Retention,
    follow: impl Future<Output = Result<(), String>>,
    fail: watch::Sender<Option<String>>,
    stop: CancellationToken,
) {
    let begin = async {
        match bootstrap::bootstrap(&raft, &peers, &beginning).await {
            Ok(()) => std::future::pending().await,
            Err(error) => Err(format!("{:#}", anyhow::Error::new(error))),
        }
    };
    let keep = retention.run(raft.clone(), stop.clone());
    let why = tokio::select! {
        biased;
        () = stop.cancelled() => return,
        ended = follow => ended,
        failed = begin => failed,
        ended = keep => ended.map_err(|error| format!("{:#}", anyhow::Error::new(error))),
    };
    if let Err(why) = why {
        _ = fail.send_replace(Some(why));
        stop.cancelled().await;
    }
}

/// Asks the other members how much they can hold, while this node leads and until `stop`.
async fn ask_capacities(capacities: Capacities, control: Control, peers: Peers, stop: CancellationToken) {
    let (control, peers) = (&control, &peers);
    let members = || async move {
        _ = control.leadership.clone().wait_for(|leadership| leadership.leads).await;
        let members = members_of(&control.published.borrow().membership).into_iter().flat_map(|all| all.members);
        members.map(|member| (member.name, member.address)).collect()
    };
    let ask = |name, address: String| async move {
        match peers.ask(&name, &address, &PeerCall::Capacity, CAPACITY_LIMIT).await {
            Ok(PeerAnswer::Capacity(capacity)) => Some(capacity),
            _ => None,
        }
    };
    stop.run_until_cancelled(capacities.keep(members, ask)).await;
}

/// A member has this long to say how much it can hold.
const CAPACITY_LIMIT: Duration = Duration::from_secs(1);
/// The rules of this build.
pub(crate) const RULES: Rules =
    Rules { apply: pando_supervision::apply, version: |cluster| cluster.head.rules, known: pando_supervision::RULES };
/// The only configured voter listens this long for a cluster that exists before it begins one: members dial several times in
/// it.
const LISTENS: Duration = Duration::from_secs(1);
/// A transfer has this long to come true.
const TRANSFER_LIMIT: Duration = Duration::from_secs(5);
/// The reason for the end of a task is told within this.
const REASON_LIMIT: Duration = Duration::from_millis(500);
/// Raft and its tasks have this long to end.
const END_LIMIT: Duration = Duration::from_secs(3);

fn wall() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX))
}
