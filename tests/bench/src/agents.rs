//! Runs agents with simulated children, so that a benchmark measures the cluster and not the kernel.
//!
//! Each agent has the real runner, and its own certificate, IP address, connections and session. It sends samples and
//! answers the voters as a real agent does. It has no guard.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use pando_client::identity::{Identity, IdentityFiles, Role};
use pando_client::quic::{self, Tuning};
use pando_node::config::{NetworkProfile, Times};
use pando_node_api::SampleTimer;
use pando_node_guard::messages::{FromGuard, Renewal};
use pando_node_guard::{BootTime, GuardLock};
use pando_node_host::directory::Directory;
use pando_node_host::peer::{PeerAnswer, PeerCall};
use pando_node_host::transport::server::{self, Streams};
use pando_node_host::transport::{Credentials, IncomingStream, Peers};
use pando_node_runner::record::SessionRecord;
use pando_node_runner::record::scope::ProcessScope;
use pando_node_runner::voters::connect;
use pando_node_runner::{ChildEvent, ChildOrder, Facts, Feeds, LeaseTimes, Processes, RunStart, Runner};
use pando_node_telemetry::trends::{Metric, NodeSample};
use pando_protocol::ids::{NodeName, Path, SessionId};
use pando_protocol::session::{NodeRole, Observation};
use pando_tests::cluster::{Cluster, SOON, name};
use pando_tests::wait::wait_until;
use rand::Rng as _;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// The line of a spec that places a child on these agents.
pub const PLACE: &str = "place = { require = [\"starts=nothing\"] }";
/// The slots of each agent.
const SLOTS: u32 = 10_000;
/// The pause between the starts of two agents. They share one thread, which could not do all their handshakes at once.
const START_EVERY: Duration = Duration::from_millis(25);

/// Agents that share one thread. If this is dropped, they vanish like machines that lose power.
pub struct Agents {
    tallies: Vec<SharedTally>,
    freezes: mpsc::UnboundedSender<Duration>,
    stop: CancellationToken,
    thread: Option<JoinHandle<()>>,
}

impl Agents {
    /// Starts the agents with these numbers, and waits until each has a session.
    pub async fn start(cluster: &mut Cluster, numbers: Range<u32>) -> Self {
        let maximum = getrlimit(Resource::Nofile).maximum;
        setrlimit(
            Resource::Nofile,
            Rlimit {
                current: maximum,
                maximum,
            },
        )
        .expect("the soft limit can be raised");
        let all: Vec<Agent> = numbers.map(|number| Agent::prepare(cluster, number)).collect();
        let (tallies, stop) = (
            all.iter().map(|agent| agent.tally.clone()).collect(),
            CancellationToken::new(),
        );
        let limit = SOON + START_EVERY * 2 * all.len() as u32;
        let (freezes, mut ordered) = mpsc::unbounded_channel();
        let running = stop.clone().run_until_cancelled_owned(async move {
            for agent in all {
                tokio::spawn(agent.run());
                tokio::time::sleep(START_EVERY).await;
            }
            while let Some(time) = ordered.recv().await {
                std::thread::sleep(time);
            }
        });
        let thread = std::thread::spawn(|| {
            tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .expect("a runtime")
                .block_on(running);
        });
        let agents = Self {
            tallies,
            freezes,
            stop,
            thread: Some(thread),
        };
        let without = async || agents.sum(|tally| tally.session.is_none().into());
        wait_until("a session for each agent", limit, without, |without| *without == 0).await;
        agents
    }

    /// Stops the thread of these agents for this time.
    pub fn freeze(&self, time: Duration) {
        self.freezes.send(time).expect("the agents run");
    }

    /// For each agent, when its session began, if it has one.
    pub fn grants(&self) -> impl Iterator<Item = Option<Instant>> {
        self.tallies
            .iter()
            .map(SharedTally::lock)
            .map(|tally| tally.session.and(tally.granted))
    }

    /// The children that run on these agents.
    pub fn children(&self) -> usize {
        self.sum(|tally| tally.children.len())
    }

    /// How often a guard would have killed the children of an agent.
    pub fn lost_leases(&self) -> usize {
        self.sum(|tally| tally.lost_leases)
    }

    /// The least time that was left until a guard would have killed children, since the last call.
    pub fn take_least_reserve(&self) -> Duration {
        self.tallies
            .iter()
            .filter_map(|tally| tally.lock().least_reserve.take())
            .min()
            .unwrap_or_default()
    }

    fn sum(&self, count: impl Fn(&Tally) -> usize) -> usize {
        self.tallies.iter().map(|tally| count(&tally.lock())).sum()
    }
}

impl Drop for Agents {
    fn drop(&mut self) {
        self.stop.cancel();
        _ = self.thread.take().map(JoinHandle::join);
    }
}

/// What has happened on one agent.
#[derive(Default)]
struct Tally {
    /// The session, and when a guard would kill its children.
    session: Option<(SessionId, BootTime)>,
    children: Vec<Path>,
    /// When the newest session began.
    granted: Option<Instant>,
    lost_leases: usize,
    least_reserve: Option<Duration>,
}

#[derive(Clone, Default)]
struct SharedTally(Arc<Mutex<Tally>>);

impl SharedTally {
    fn lock(&self) -> MutexGuard<'_, Tally> {
        self.0.lock().expect("no agent has panicked")
    }
}

struct Agent {
    node: NodeName,
    ip: Ipv4Addr,
    identity: PathBuf,
    record: SessionRecord,
    voters: BTreeMap<NodeName, String>,
    tally: SharedTally,
}

impl Agent {
    fn prepare(cluster: &mut Cluster, number: u32) -> Self {
        let node = name(&format!("agent{number}"));
        let data = cluster.folder().join(format!("{node}-data"));
        std::fs::create_dir_all(&data).expect("a folder");
        let lock = GuardLock::acquire(&data, Duration::ZERO).expect("the lock of a new folder");
        let scope = ProcessScope::here(&lock).expect("the scope of this process");
        Self {
            ip: Ipv4Addr::from_bits(Ipv4Addr::new(127, 1, 0, 1).to_bits() + number),
            identity: cluster.issue(node.as_str(), Role::Node),
            record: SessionRecord::open(&data, scope).expect("the record of a new folder"),
            voters: cluster
                .nodes()
                .map(|node| (node.name().clone(), node.address().to_owned()))
                .collect(),
            tally: SharedTally::default(),
            node,
        }
    }

    async fn run(self) {
        let Self {
            node,
            ip,
            identity,
            record,
            voters,
            tally,
        } = self;
        let files = IdentityFiles::read(&identity).expect("an identity");
        let own = Identity::from_files(&files).expect("an identity");
        // Below the range from which the kernel chooses, so that no other socket of this machine has it by chance.
        let (address, tuning, stop) = (SocketAddr::from((ip, 17_070)), Tuning::lan(), CancellationToken::new());
        let endpoint = quic::bind(&own, address, &tuning).expect("a UDP port").endpoint;
        let tcp = TcpListener::bind(address).await.expect("a TCP port");
        tokio::spawn(async move { while tcp.accept().await.is_ok() {} });
        let (credentials, _renewal) = Credentials::renewable(identity, (files, own), endpoint.clone(), tuning.clone());
        tokio::spawn(server::serve(
            endpoint.clone(),
            credentials.clone(),
            tuning.clone(),
            EmptyAnswers,
            stop.clone(),
        ));
        let (peers, directory) = (Peers::new(endpoint, credentials, &tuning), Directory::new(voters));
        tokio::spawn(send_samples(peers.clone(), directory.clone(), tally.clone()));
        let build = pando_node_host::builds::own(pando_supervision::RULES);
        let (voters, voter_events, _links) = connect(
            None,
            &build,
            &peers,
            &directory,
            &Default::default(),
            tuning.dial,
            &stop,
        );
        let (events, children) = mpsc::channel(4 * SLOTS as usize);
        let (address, labels) = (address.to_string(), vec!["starts=nothing".parse().expect("a label")]);
        let facts = Facts {
            node,
            address,
            role: NodeRole::Agent,
            labels,
            slots: SLOTS,
            pid: std::process::id(),
        };
        let Times { beat, lease, .. } = Times::of(NetworkProfile::Lan);
        let processes = PlayedProcesses {
            events,
            tally: tally.clone(),
        };
        let (runner, _handle) = Runner::new(
            facts,
            LeaseTimes {
                beat,
                lease,
                may_grow: true,
            },
            voters,
            processes,
            record,
            || rand::rng().next_u64(),
        );
        if let Err(error) = runner
            .run(Feeds {
                voter_events,
                children,
                stop_requested: stop.clone(),
                stop,
            })
            .await
        {
            eprintln!("  an agent has ended: {error}");
            tally.lock().lost_leases += 1;
        }
    }
}

/// Sends every voter the memory and the CPU of each child, at the same times as a real node.
async fn send_samples(peers: Peers, directory: Directory, tally: SharedTally) {
    let timer = SampleTimer::at_random();
    loop {
        timer.next().await;
        let of_child = |path: &Path| [Metric::Memory, Metric::Cpu].map(|metric| (metric, Some(path.clone()), 1_000));
        let call = PeerCall::Sample(NodeSample(
            tally.lock().children.iter().take(200).flat_map(of_child).collect(),
        ));
        join_all(
            directory
                .voters()
                .iter()
                .map(|(voter, address)| peers.ask(voter, address, &call, SOON)),
        )
        .await;
    }
}

/// Answers the questions of voters about ports and children.
#[derive(Clone)]
struct EmptyAnswers;

impl Streams for EmptyAnswers {
    async fn serve(&self, mut stream: IncomingStream) {
        if stream.reader.expect::<PeerCall>().await.is_ok() && stream.writer.send(&PeerAnswer::Noted).await.is_ok() {
            stream.writer.finish();
        }
    }
}

/// Reports each child as ready at once, and takes the place of the guard.
struct PlayedProcesses {
    events: mpsc::Sender<ChildEvent>,
    tally: SharedTally,
}

impl Processes for PlayedProcesses {
    fn now(&self) -> BootTime {
        let (now, mut tally) = (BootTime::now(), self.tally.lock());
        // The runner reads the clock at the kill time, so the fence needs no timer of its own.
        if let Some((session, _)) = tally.session.filter(|(_, kill_at)| *kill_at <= now) {
            self.report(ChildEvent::Guard(FromGuard::Fenced { session }));
            self.lose(&mut tally, session);
        }
        now
    }

    fn order(&self, order: ChildOrder) {
        let mut tally = self.tally.lock();
        match order {
            ChildOrder::Start(RunStart { path, incarnation, .. }) => {
                tally.children.push(path.clone());
                self.report(ChildEvent::Observed(Observation::Started {
                    path,
                    incarnation,
                    pid: 1,
                    is_ready: true,
                }));
            }
            ChildOrder::Renew(session, Renewal { kill_at, .. }) => {
                if tally.session.is_none() {
                    tally.granted = Some(Instant::now());
                }
                let reserve = tally
                    .session
                    .replace((session, kill_at))
                    .map(|(_, at)| at.since(BootTime::now()));
                tally.least_reserve = tally.least_reserve.into_iter().chain(reserve).min();
                self.report(ChildEvent::Guard(FromGuard::Renewed { session, kill_at }));
            }
            ChildOrder::EndSession(session) => self.lose(&mut tally, session),
            ChildOrder::PingGuard(number) => self.report(ChildEvent::Guard(FromGuard::Here { number })),
            // No benchmark stops a played child.
            _ => {}
        }
    }
}

impl PlayedProcesses {
    fn lose(&self, tally: &mut Tally, session: SessionId) {
        if tally.session.take_if(|(held, _)| *held == session).is_some() {
            tally.lost_leases += 1;
            tally.children.clear();
        }
        self.report(ChildEvent::Guard(FromGuard::Gone { session }));
    }

    fn report(&self, event: ChildEvent) {
        self.events
            .try_send(event)
            .expect("the queue has room for the events of all slots");
    }
}
