//! The streams to the voters: one task for each voter, that connects, says what the runner says, and hands back what it hears.
//!
//! ```text
//!   say ──► [beats]            ══ Lease ═══╗
//!       ──► [asks, observations] ══ Session ═╬══ a connection to each voter ──► heard
//!       ──► [what is held]     ══ Mail ════╝
//! ```
//!
//! Each stream has its own queue, and is read and written side by side: neither a flood of words from the leader, nor one that
//! it does not take, holds up a beat. One of words or messages that ends alone, as one does that takes nothing for too long, is
//! made again alone: the lease does not suffer from it. The end of the stream of beats takes the others with it.
//!
//! Who the voters are stands in the directory: a new one gets a stream, one that was taken out loses its own. Learners get one
//! too, so that a thousand runners have come to a voter before its vote counts; and they come one after the other, since as
//! many handshakes at once would keep it from everything else.
//!
//! If the link to a voter is broken, all three streams take a detour through another voter until it works again.
//!
//! Words may be lost here (no connection, no room): the runner says everything again until it is confirmed.

pub mod assignments;
mod routes;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use pando_node_host::deadline::until_stopped;
use pando_node_host::directory::Directory;
use pando_node_host::threads::Pool;
use pando_node_host::transport::Peers;
use pando_node_host::transport::detour::Detours;
use pando_protocol::client::frames::{FrameError, FrameReader, FrameWriter, SENT_TOGETHER};
use pando_protocol::codec::{self, CodecError, FRAME_LIMIT};
use pando_protocol::ids::NodeName;
use pando_protocol::message::Channel;
use pando_protocol::service::RoutingTable;
use pando_protocol::session::{Build, DesiredChanges, LeaderWord, Members, RunnerWord};
use rand::RngExt;
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use self::assignments::{Assignments, share_specs};
use self::routes::Route;

/// Observations that may wait for one voter.
const MESSAGES_WAITING: usize = 4_096;
/// Beats, or words of what is held, that may wait for one voter: the next one says the same.
const BEATS_WAITING: usize = 8;
/// Words of all voters that may wait for the runner.
const HEARD_WAITING: usize = 1_024;
/// A larger word is decoded on another thread, because beats would wait for it.
const READ_IN_PLACE: usize = 32 << 10;
/// A voter counts as unreachable if its connection has acknowledged nothing during so many beats.
const UNREACHABLE_AFTER: u32 = 2;
/// The pause before a voter is dialled again whose stream stood: it was just restarted, or is about to be.
const REDIAL: Duration = Duration::from_millis(100);
/// The longest pause after tries in vain, each twice as long as the one before. Below half a lease of a LAN.
const LONGEST_REDIAL: Duration = Duration::from_millis(800);

/// A voter that cannot be reached is usually dead. So only one in so many failed dials is followed by a search for a detour.
const DETOUR_EVERY: u32 = 4;

/// The node warns once if it cannot connect to a voter for this long. A restart of the voter usually takes less.
const WARN_AFTER: Duration = Duration::from_secs(3);

/// Something from a voter.
#[derive(Debug)]
pub enum Heard {
    /// The stream stands: everything unconfirmed is to be said again.
    Connected(NodeName),
    /// A word of the leader.
    Message(NodeName, LeaderWord),
    /// What should run has changed. The whole new state comes along, in case the runner has not acted on the one before.
    Changed(NodeName, DesiredChanges, Assignments),
}

type Ways = BTreeMap<NodeName, Way>;
type Stream = (FrameWriter, FrameReader);

/// The way to a voter.
#[derive(Debug, Clone)]
struct Way {
    lease: mpsc::Sender<RunnerWord>,
    session: mpsc::Sender<RunnerWord>,
    mail: mpsc::Sender<RunnerWord>,
    /// Beats for this voter since its connection was last seen to acknowledge a packet.
    unacknowledged: Arc<AtomicU32>,
}

/// What is said on the way to a voter.
struct VoterQueues {
    lease: mpsc::Receiver<RunnerWord>,
    session: mpsc::Receiver<RunnerWord>,
    mail: mpsc::Receiver<RunnerWord>,
}

impl Way {
    fn new() -> (Self, VoterQueues) {
        let (lease, beats) = mpsc::channel(BEATS_WAITING);
        let (session, messages) = mpsc::channel(MESSAGES_WAITING);
        let (mail, held) = mpsc::channel(BEATS_WAITING);
        (
            Self { lease, session, mail, unacknowledged: Arc::default() },
            VoterQueues { lease: beats, session: messages, mail: held },
        )
    }

    fn say(&self, message: &RunnerWord, window: Option<u64>) {
        match message {
            RunnerWord::Beat { .. } => {
                self.unacknowledged.fetch_add(1, Ordering::Relaxed);
                _ = self.lease.try_send(message.clone());
            }
            RunnerWord::Ask(_) | RunnerWord::Observe { .. } | RunnerWord::Build(_) => {
                _ = self.session.try_send(message.clone());
            }
            &RunnerWord::Holds { session, hand, .. } => {
                _ = self.session.try_send(message.clone());
                _ = self.mail.try_send(RunnerWord::Holds { session, hand, window });
            }
        }
    }
}

impl VoterQueues {
    /// What was said to nobody is said again.
    fn forget(&mut self) {
        for messages in [&mut self.lease, &mut self.session, &mut self.mail] {
            while messages.try_recv().is_ok() {}
        }
    }
}

/// The ways to the voters.
#[derive(Debug)]
pub struct Voters {
    ways: watch::Receiver<Ways>,
    directory: Option<Directory>,
    window: Option<u64>,
}

impl Voters {
    /// Ways over these channels, one for all streams of a voter, for tests. Those of a node come from [`connect`].
    #[cfg(test)]
    pub fn new(ways: BTreeMap<NodeName, mpsc::Sender<RunnerWord>>) -> Self {
        let way = |messages: mpsc::Sender<RunnerWord>| Way {
            lease: messages.clone(),
            session: messages.clone(),
            mail: messages,
            unacknowledged: Arc::default(),
        };
        let ways = ways.into_iter().map(|(voter, messages)| (voter, way(messages))).collect();
        Self { ways: watch::channel(ways).1, directory: None, window: None }
    }

    /// Asks the leader to hold messages back while this node has so many bytes of unsettled ones.
    pub fn with_window(self, bytes: u64) -> Self {
        Self { window: Some(bytes), ..self }
    }

    /// Says a word to every voter.
    pub fn say(&self, message: &RunnerWord) {
        self.ways.borrow().values().for_each(|way| way.say(message, self.window));
    }

    /// Says a word to one voter.
    pub fn say_to(&self, voter: &NodeName, message: &RunnerWord) {
        if let Some(way) = self.ways.borrow().get(voter) {
            way.say(message, self.window);
        }
    }

    /// The voters for whom no observation waits here: what was said to them is on its way, or lost.
    pub fn idle(&self) -> Vec<NodeName> {
        let ways = self.ways.borrow();
        let idle = ways.iter().filter(|(_, way)| way.session.capacity() == way.session.max_capacity());
        idle.map(|(voter, _)| voter.clone()).collect()
    }

    /// The voters that the last beats did not reach, and the number of all voters.
    pub fn unreachable(&self) -> (Vec<NodeName>, usize) {
        let ways = self.ways.borrow().clone();
        let mut voters: Vec<NodeName> = match &self.directory {
            Some(directory) => directory.voters().into_keys().collect(),
            None => ways.keys().cloned().collect(),
        };
        let all = voters.len();
        voters.retain(|voter| {
            ways.get(voter).is_none_or(|way| way.unacknowledged.load(Ordering::Relaxed) >= UNREACHABLE_AFTER)
        });
        (voters, all)
    }

    /// Takes the leader's word for where the services run.
    pub fn learn_routes(&self, routes: Arc<RoutingTable>) {
        if let Some(directory) = &self.directory {
            directory.learn_routes(routes);
        }
    }

    /// Takes the leader's word for who the voters are.
    pub fn learn(&self, members: Members) {
        if let Some(directory) = &self.directory {
            directory.learn(members);
        }
    }
}

/// The voter in the same process. Beats reach it without the network, which spares an idle leader a fifth of its packets.
#[derive(Clone)]
pub struct OwnVoter {
    /// The name of this node.
    pub name: NodeName,
    /// Hands it a beat, and the channel for the answer.
    pub beat: Arc<dyn Fn(RunnerWord, mpsc::Sender<LeaderWord>) + Send + Sync>,
}

/// Keeps a stream to each voter of the directory until `stop`.
pub fn connect(
    own: Option<OwnVoter>,
    build: &Build,
    peers: &Peers,
    directory: &Directory,
    detours: &Detours,
    dial: Duration,
    stop: &CancellationToken,
) -> (Voters, mpsc::Receiver<Heard>, JoinSet<()>) {
    let thread = Pool::Lease.handle();
    let _on_it = thread.enter();
    let (heard, hearing) = mpsc::channel(HEARD_WAITING);
    let (ways, known) = watch::channel(Ways::new());
    let mut links = Links {
        own,
        build: build.clone(),
        peers: peers.clone(),
        directory: directory.clone(),
        detours: detours.clone(),
        dial,
        heard,
        ways,
        addresses: BTreeMap::new(),
        tasks: JoinSet::new(),
    };
    links.follow(&directory.members(), Duration::ZERO);
    let mut tasks = JoinSet::new();
    tasks.spawn(until_stopped(stop, links.run()));
    (Voters { ways: known, directory: Some(directory.clone()), window: None }, hearing, tasks)
}

/// The streams that there are. Dropped, all of them end.
struct Links {
    own: Option<OwnVoter>,
    build: Build,
    peers: Peers,
    directory: Directory,
    detours: Detours,
    dial: Duration,
    heard: mpsc::Sender<Heard>,
    ways: watch::Sender<Ways>,
    addresses: BTreeMap<NodeName, String>,
    tasks: JoinSet<()>,
}

impl Links {
    async fn run(mut self) {
        let mut changes = self.directory.watch();
        loop {
            self.follow(&self.directory.members(), self.dial);
            tokio::select! {
                biased;
                Some(_) = self.tasks.join_next() => {}
                changed = changes.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Begins the streams that are missing, each at a time within `spread`. Those that are too many end with the way to them.
    fn follow(&mut self, voters: &BTreeMap<NodeName, String>, spread: Duration) {
        if self.addresses == *voters {
            return;
        }
        let mut ways = self.ways.borrow().clone();
        ways.retain(|name, _| voters.get(name) == self.addresses.get(name));
        for (name, address) in voters {
            if ways.contains_key(name) {
                continue;
            }
            let (way, said) = Way::new();
            let unacknowledged = way.unacknowledged.clone();
            ways.insert(name.clone(), way);
            let (peers, name, address) = (self.peers.clone(), name.clone(), address.clone());
            let own = self.own.clone().filter(|own| own.name == name);
            let link = VoterLink {
                own,
                build: self.build.clone(),
                peers,
                directory: self.directory.clone(),
                detours: self.detours.clone(),
                name,
                address,
                dial: self.dial,
                heard: self.heard.clone(),
                unacknowledged,
                silence: Notify::new(),
                beats: Notify::new(),
            };
            self.tasks.spawn(async move {
                tokio::time::sleep(at_random(spread)).await;
                link.run(said).await;
            });
        }
        self.addresses.clone_from(voters);
        self.ways.send_replace(ways);
    }
}

struct VoterLink {
    /// Set if this voter is in the same process.
    own: Option<OwnVoter>,
    build: Build,
    peers: Peers,
    directory: Directory,
    detours: Detours,
    name: NodeName,
    address: String,
    dial: Duration,
    heard: mpsc::Sender<Heard>,
    unacknowledged: Arc<AtomicU32>,
    /// Signals that beats are no longer acknowledged.
    silence: Notify,
    /// Signals that a beat was sent to this voter.
    beats: Notify,
}

impl VoterLink {
    /// Until nobody has a way to it any more.
    async fn run(self, mut said: VoterQueues) {
        let mut pause = REDIAL;
        let (mut failing_since, mut warned) = (None, false);
        let mut failures = 0u32;
        while !said.session.is_closed() {
            let begun = tokio::time::Instant::now();
            let mut opened = self.open(&Route::Direct, Channel::Lease).await.map(|lease| (Route::Direct, lease));
            if let Err(error) = opened {
                let detour = if failures.is_multiple_of(DETOUR_EVERY) { self.find_detour().await } else { None };
                opened = detour.ok_or(error);
            }
            failures = if opened.is_ok() { 0 } else { failures.wrapping_add(1) };
            match opened {
                Ok((route, lease)) => {
                    if warned {
                        tracing::info!(voter = %self.name, address = self.address, "reached the voter");
                    }
                    (failing_since, warned) = (None, false);
                    if let Err(error) = self.on_best_route(route, lease, &mut said).await {
                        tracing::debug!(voter = %self.name, %error, "no session streams");
                    }
                }
                Err(error) if !warned && failing_since.get_or_insert(begun).elapsed() >= WARN_AFTER => {
                    warned = true;
                    tracing::warn!(
                        voter = %self.name, address = self.address, %error,
                        "cannot reach a voter, still trying: check that it runs, that the address is right, and that \
                         its UDP port is open"
                    );
                }
                Err(error) => tracing::debug!(voter = %self.name, %error, "no session streams"),
            }
            let stood = begun.elapsed() > self.dial * 2;
            pause = if stood { REDIAL } else { (pause * 2).min(LONGEST_REDIAL) };
            tokio::time::sleep(pause / 2 + at_random(pause / 2)).await;
            said.forget();
        }
    }

    /// Carries the streams, and moves them whenever another route is better.
    async fn on_best_route(&self, mut route: Route, mut lease: Stream, said: &mut VoterQueues) -> io::Result<()> {
        loop {
            (route, lease) = tokio::select! {
                biased;
                ended = self.streams(&route, lease, said) => return ended,
                better = self.better_route(&route) => better,
            };
            tracing::debug!(voter = %self.name, ?route, "the session takes another route");
        }
    }

    /// Carries words both ways until the stream of beats ends, or another one cannot be made again.
    async fn streams(&self, route: &Route, lease: Stream, said: &mut VoterQueues) -> io::Result<()> {
        let note_reach = self.watch_beats(self.first_hop(route).await?);
        let _in_use = match route {
            Route::Direct => None,
            Route::Via(via, _) => Some(self.detours.begin(&self.name, via.clone())),
        };
        said.forget();
        let beating = async {
            match &self.own {
                Some(own) => self.beat_here(own, &mut said.lease).await,
                None => self.carry(lease, &mut said.lease, note_reach).await,
            }
        };
        // On a detour these streams may need a handshake, and the lease cannot wait for that.
        let others = async {
            let (session, mail) =
                tokio::try_join!(biased; self.open(route, Channel::Session), self.open(route, Channel::Mail))?;
            _ = self.heard.send(Heard::Connected(self.name.clone())).await;
            tokio::select! {
                biased;
                ended = self.keep(route, Channel::Session, session, &mut said.session) => ended,
                ended = self.keep(route, Channel::Mail, mail, &mut said.mail) => ended,
            }
        };
        tokio::select! {
            biased;
            ended = beating => ended,
            ended = others => ended,
        }
    }

    /// Takes the place of the stream of beats. It ends with the other streams, so a runner that gets no orders keeps no lease.
    async fn beat_here(&self, own: &OwnVoter, beats: &mut mpsc::Receiver<RunnerWord>) -> io::Result<()> {
        let (answer, mut answers) = mpsc::channel(BEATS_WAITING);
        loop {
            tokio::select! {
                biased;
                Some(message) = answers.recv() => drop(self.heard.send(Heard::Message(self.name.clone(), message)).await),
                beat = beats.recv() => {
                    let Some(beat) = beat else { return Ok(()) };
                    self.unacknowledged.store(0, Ordering::Relaxed);
                    (own.beat)(beat, answer.clone());
                }
            }
        }
    }

    /// Carries words over one stream, and over another one where it ends, until there is none.
    async fn keep(
        &self,
        route: &Route,
        channel: Channel,
        first: Stream,
        said: &mut mpsc::Receiver<RunnerWord>,
    ) -> io::Result<()> {
        let mut stream = first;
        loop {
            let ended = self.carry(stream, said, || {}).await;
            if said.is_closed() {
                return ended;
            }
            tracing::debug!(voter = %self.name, ?channel, error = ?ended.err(), "a stream ended");
            tokio::time::sleep(REDIAL / 2 + at_random(REDIAL / 2)).await;
            stream = self.open(route, channel).await?;
            while said.try_recv().is_ok() {}
            _ = self.heard.send(Heard::Connected(self.name.clone())).await;
        }
    }

    /// Reads and writes one stream side by side: if both sides could only do one at a time, each might wait for ever for the
    /// other to read.
    async fn carry(
        &self,
        (mut writer, mut reader): Stream,
        said: &mut mpsc::Receiver<RunnerWord>,
        mut before_writing: impl FnMut(),
    ) -> io::Result<()> {
        let writing = async {
            while let Some(message) = said.recv().await {
                before_writing();
                let mut frames = codec::frame(&message).map_err(FrameError::from)?;
                while frames.len() < SENT_TOGETHER
                    && let Ok(message) = said.try_recv()
                {
                    frames.extend(codec::frame(&message).map_err(FrameError::from)?);
                }
                writer.send_frames(&frames).await?;
            }
            Ok(())
        };
        let reading = async {
            let (mut parts, mut all) = (Vec::new(), Assignments::default());
            while let Some(body) = reader.next_body().await? {
                let message = match body.len() > READ_IN_PLACE {
                    true => Pool::Work.run(async move { decode(&body) }).await,
                    false => decode(&body),
                };
                let heard = match message.map_err(FrameError::from)? {
                    LeaderWord::Part(part) => {
                        parts.push(part);
                        continue;
                    }
                    LeaderWord::Desired(last) => {
                        let desired = last.after(std::mem::take(&mut parts));
                        all = Assignments::of(&desired);
                        Heard::Message(self.name.clone(), LeaderWord::Desired(desired))
                    }
                    LeaderWord::Changes(mut changes) => {
                        changes.changed = changes.changed.after(std::mem::take(&mut parts));
                        all.change(&changes);
                        Heard::Changed(self.name.clone(), changes, all.clone())
                    }
                    answer @ LeaderWord::Answer { .. } => {
                        self.detours.note_answer(&self.name, self.dial * 3);
                        Heard::Message(self.name.clone(), answer)
                    }
                    other => Heard::Message(self.name.clone(), other),
                };
                _ = self.heard.send(heard).await;
            }
            Ok(())
        };
        tokio::select! {
            biased;
            ended = writing => ended,
            ended = reading => ended,
        }
    }
}

fn decode(body: &[u8]) -> Result<LeaderWord, CodecError> {
    let mut message = codec::decode::<LeaderWord, FRAME_LIMIT>(body)?;
    if let LeaderWord::Desired(runs)
    | LeaderWord::Part(runs)
    | LeaderWord::Changes(DesiredChanges { changed: runs, .. }) = &mut message
    {
        share_specs(runs);
    }
    Ok(message)
}

/// A time up to this one.
fn at_random(most: Duration) -> Duration {
    most.mul_f64(rand::rng().random())
}

#[cfg(test)]
mod tests;
