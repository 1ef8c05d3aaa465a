//! Raft's side that asks: openraft's network over the pool of peers.
//!
//! ```text
//!   append     one stream to a follower, requests and answers pipelined; it is given up only after a long silence
//!   heartbeat  one stream for all of them, over a connection of its own, so that no append is before it
//!   vote, pre-vote, transfer   a stream each
//!   snapshot   a stream, chunks of at most 1 MiB; its deadline counts from the last sign of progress
//! ```
//!
//! The side that answers is [`super::service`].

mod electors;

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption, RaftNetworkFactory,
};
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, StreamAppendResult, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::{AnyError, OptionalSend, Snapshot};
use pando_protocol::client::frames::{FrameReader, FrameWriter, Traffic};
use pando_protocol::codec;
use pando_protocol::ids::NodeName;
use pando_protocol::message::Channel;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;

use self::electors::Electors;
use super::runtime::with_own_limit;
use super::types::{CommittedLeaderId, LogId, RaftId, Types, Vote, Voter};
use super::votes::Election;
use super::wire::{self, Answer, AppendAnswer, Chunk, Envelope, Request, SnapshotHeader, SnapshotProgress};
use crate::instruments::Progress;
use crate::threads::DiskThreads;
use crate::transport::peers::{Lane, Peers};

/// A snapshot that can be sent.
pub trait SnapshotSource: Send + 'static {
    /// Its bytes from the beginning, in pieces of any size, read as they are asked for.
    fn pieces(&self) -> Box<dyn Iterator<Item = io::Result<Bytes>> + Send>;
}

/// The deadlines of Raft's network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Deadlines {
    /// For opening a stream.
    pub open: Duration,
    /// For a heartbeat or a pre-vote, which touch no disk. Three round trips of the connection are added.
    pub prompt: Duration,
    /// For a voter that owes an answer while nothing moves. Its disk may be slow, and sending everything again would not help.
    /// A dead voter is noticed much sooner, because its connection ends.
    pub silence: Duration,
    /// Whether heartbeats come so often that they tell soon enough what is committed.
    pub beats_tell_commits: bool,
}

impl Deadlines {
    /// Those that go with the time between two heartbeats, and with the longest election timeout.
    pub fn of(heartbeat: Duration, longest_election: Duration) -> Self {
        Self {
            open: longest_election * 4 / 3,
            prompt: heartbeat * 2,
            silence: (longest_election * 7).max(SHORTEST_SILENCE),
            beats_tell_commits: heartbeat <= COMMIT_TOLD_WITHIN,
        }
    }
}

/// Makes the clients with which openraft speaks to other voters. `S` is the state machine's snapshot.
#[derive(Debug)]
pub struct Network<S> {
    peers: Peers,
    deadlines: Deadlines,
    electors: Electors,
    election: Election,
    progress: Progress,
    snapshot: std::marker::PhantomData<fn() -> S>,
}

/// Speaks to one voter over one lane.
#[derive(Debug)]
pub struct Link<S> {
    peers: Peers,
    deadlines: Deadlines,
    lane: Lane,
    to: RaftId,
    // `None` for a member without a name, which only openraft's default value is.
    name: Option<NodeName>,
    address: String,
    electors: Electors,
    election: Election,
    progress: Progress,
    /// Where the last heartbeat was answered, for the next one.
    beats: Option<(FrameWriter, FrameReader)>,
    snapshot: std::marker::PhantomData<fn() -> S>,
}

impl<S> Network<S> {
    /// A network over `peers`.
    pub fn new(peers: Peers, deadlines: Deadlines) -> Self {
        let (electors, election, progress) = Default::default();
        Self { peers, deadlines, electors, election, progress, snapshot: std::marker::PhantomData }
    }

    /// Lets campaigns wait for `election`, and notes in `progress` that a slow transfer of the log moves.
    pub fn sharing(self, election: Election, progress: Progress) -> Self {
        Self { election, progress, ..self }
    }

    fn link(&self, lane: Lane, to: RaftId, voter: &Voter) -> Link<S> {
        let Voter { name, address } = voter.clone();
        let (peers, deadlines, electors) = (self.peers.clone(), self.deadlines, self.electors.clone());
        let (election, progress, snapshot) = (self.election.clone(), self.progress.clone(), std::marker::PhantomData);
        Link { peers, deadlines, lane, to, name, address, electors, election, progress, beats: None, snapshot }
    }
}

impl<S: SnapshotSource> RaftNetworkFactory<Types> for Network<S> {
    type Network = Link<S>;

    async fn new_client(&mut self, to: RaftId, voter: &Voter) -> Link<S> {
        self.link(Lane::Raft, to, voter)
    }

    async fn new_heartbeat_client(&mut self, to: RaftId, voter: &Voter) -> Link<S> {
        self.link(Lane::Heartbeat, to, voter)
    }
}

type RpcError = RPCError<Types>;
type Appended = StreamAppendResult<Types>;

impl<S> Link<S> {
    fn name(&self) -> io::Result<&NodeName> {
        self.name.as_ref().ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "the member has no name"))
    }

    async fn open(&self, channel: Channel, limit: Duration) -> io::Result<(FrameWriter, FrameReader)> {
        self.peers.open(self.lane, channel, self.name()?, &self.address, limit).await
    }

    /// The time for an answer that needs no disk. It grows with the round trip, and so with the queues on the way.
    async fn prompt_limit(&self) -> io::Result<Duration> {
        let connection = self.peers.connection(self.lane, self.name()?, &self.address, self.deadlines.prompt).await?;
        Ok(self.deadlines.prompt + connection.rtt() * 3)
    }

    async fn call(&self, request: Request, limit: Duration) -> Result<Answer, RpcError> {
        let call = async {
            let name = self.name()?;
            let envelope = Envelope { to: Some(self.to), request };
            self.peers
                .call::<_, Result<Answer, String>>(self.lane, Channel::RaftCall, name, &self.address, &envelope, limit)
                .await?
                .map_err(io::Error::other)
        };
        call.await.map_err(|error| unreachable(&error))
    }

    async fn vote_call(&self, request: Request, limit: Duration) -> Result<VoteResponse<Types>, RpcError> {
        match self.call(request, limit).await? {
            Answer::Vote(answer) => Ok(answer.into()),
            other => Err(misunderstood(&other)),
        }
    }

    /// One heartbeat and its answer. Twenty a second go to each follower: a stream for each would cost packets and tasks for nothing.
    async fn beat(&mut self, request: &AppendEntriesRequest<Types>) -> io::Result<Appended> {
        timeout(self.prompt_limit().await?, self.beat_without_limit(request)).await?
    }

    async fn beat_without_limit(&mut self, request: &AppendEntriesRequest<Types>) -> io::Result<Appended> {
        let frames = encode(self.to, request)?;
        // Taken while it is in use: where this is given up half-way, the next answer would be taken for that of another.
        if let Some(stream) = self.beats.take()
            && let Ok(result) = self.beat_on(stream, &frames).await
        {
            return Ok(result);
        }
        let stream = self.open(Channel::RaftAppend, self.deadlines.open).await?;
        self.beat_on(stream, &frames).await
    }

    async fn beat_on(&mut self, stream: (FrameWriter, FrameReader), frames: &[u8]) -> io::Result<Appended> {
        let (mut writer, mut reader) = stream;
        writer.send_unchanged(frames).await?;
        let result = wire::append_result(reader.expect::<AppendAnswer>().await?).map_err(io::Error::other)?;
        // After a conflict or a higher vote the follower takes nothing more from this stream.
        self.beats = result.is_ok().then_some((writer, reader));
        Ok(result)
    }

    /// A search for the end of the follower's log: see [`Electors`]. It is a stream of one request.
    ///
    /// The answer names the entry before those of the request. Openraft would take an answer that names more for a sign of life.
    async fn search<I>(&self, mut requests: I) -> io::Result<BoxStream<'static, Result<Appended, RpcError>>>
    where
        I: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        match requests.next().await {
            Some(request) if self.electors.have_what_precedes(self.to, &request) => {
                Ok(Box::pin(stream::iter([Ok(Ok(request.prev_log_id))])))
            }
            Some(request) => self.append(stream::iter([request]).chain(requests)).await,
            None => Ok(Box::pin(stream::empty())),
        }
    }

    async fn append<I>(&self, requests: I) -> io::Result<BoxStream<'static, Result<Appended, RpcError>>>
    where
        I: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        let (writer, reader) = self.open(Channel::RaftAppend, self.deadlines.open).await?;
        let (sent, watch) = (Arc::new(AppendCounts::default()), self.watch(&writer));
        let sending =
            AbortOnDropHandle::new(tokio::spawn(send_appends(self.to, requests, writer, sent.clone(), self.deadlines)));
        let answers = AppendAnswers { reader, sent, received: 0, withheld: None, watch, _sending: sending };
        Ok(Box::pin(stream::unfold(Some(answers), |answers| async { answers?.next().await })))
    }

    fn watch(&self, writer: &FrameWriter) -> TransferWatch {
        TransferWatch { traffic: writer.traffic(), progress: self.progress.clone(), limit: self.deadlines.silence }
    }
}

/// Waits for the answers to appends or to a snapshot, for as long as the transfer moves.
struct TransferWatch {
    traffic: Traffic,
    progress: Progress,
    limit: Duration,
}

impl TransferWatch {
    async fn unless_silent<T>(&mut self, answer: impl Future<Output = T>) -> io::Result<T> {
        let mut answer = std::pin::pin!(answer);
        let mut moved = Instant::now();
        while moved.elapsed() < self.limit {
            if let Ok(answer) = timeout(LOOK.min(self.limit), &mut answer).await {
                return Ok(answer);
            }
            if self.traffic.has_moved() {
                self.progress.note();
                moved = Instant::now();
            }
        }
        Err(io::Error::new(io::ErrorKind::TimedOut, format!("no progress within {:?}", self.limit)))
    }
}

/// Writes appends as they come, until one cannot be sent: then the stream is reset, which ends the answers too.
///
/// One without entries behind others says only what is committed by now, which the next one says too, and each heartbeat: it waits for
/// that. Under load this spares each follower every second append, and where little is written it wakes nobody.
async fn send_appends(
    to: RaftId,
    requests: impl Stream<Item = AppendEntriesRequest<Types>> + Unpin,
    mut writer: FrameWriter,
    sent: Arc<AppendCounts>,
    deadlines: Deadlines,
) {
    // It may end while one is held, and is asked again after that.
    let mut requests = requests.fuse();
    let mut next = requests.next().await;
    let mut sent_last = Instant::now();
    while let Some(request) = next.take() {
        let before = sent.requests.load(Ordering::SeqCst);
        let owes = sent.answered.load(Ordering::SeqCst) < before;
        // Nothing that is not committed waits for an earlier answer; but one that is owed for so long may be of a time before another one
        // led, where this process was stopped meanwhile.
        let is_old = sent_last.elapsed() >= deadlines.open / 4;
        if request.entries.is_empty() && (request.leader_commit >= request.prev_log_id || is_old) {
            sent.outdated.store(before, Ordering::SeqCst);
        }
        if before > 0 && request.entries.is_empty() {
            // Where an answer is owed, the one to this takes its place: it names what the follower has.
            let later = match deadlines.beats_tell_commits && !owes {
                true => Ok(requests.next().await),
                false => timeout(COMMIT_WAITS, requests.next()).await,
            };
            if let Ok(Some(later)) = later {
                next = Some(later);
                continue;
            }
        }
        sent_last = Instant::now();
        // Before it is written, so that an answer never comes for what was not counted.
        sent.requests.fetch_add(1, Ordering::SeqCst);
        sent.another.notify_one();
        let written = match encode(to, &request) {
            // This needs no limit: the append is counted, so the reader of the answers ends this task after a silence.
            Ok(frames) => writer.send_unchanged(&frames).await.map_err(io::Error::from),
            Err(error) => {
                // An entry beyond the limit of a frame can never be replicated: the proposer must not write one.
                tracing::error!(%error, "an append cannot be sent");
                Err(error)
            }
        };
        if written.is_err() {
            return writer.abandon();
        }
        next = requests.next().await;
    }
    writer.finish();
}

/// An append as frames: a header, and a frame for each entry, so that only a single entry has to fit into a frame.
fn encode(to: RaftId, request: &AppendEntriesRequest<Types>) -> io::Result<Vec<u8>> {
    let header = wire::append_header(to, request).map_err(io::Error::other)?;
    let mut frames = codec::frame(&header).map_err(io::Error::other)?;
    for entry in &request.entries {
        frames.extend_from_slice(&wire::entry_frame(entry).map_err(io::Error::other)?);
    }
    Ok(frames)
}

/// What was sent on a stream of appends.
#[derive(Default)]
struct AppendCounts {
    requests: AtomicU64,
    /// Signals each request.
    another: Notify,
    /// Answers up to the last one that was passed on.
    answered: AtomicU64,
    /// Answers up to this one are not passed on yet. Raft asked since for an answer that names the same entry, and goes by that name
    /// alone: it would take an old answer for a proof that the follower follows now.
    outdated: AtomicU64,
}

/// The answers to a stream of appends.
struct AppendAnswers {
    reader: FrameReader,
    sent: Arc<AppendCounts>,
    received: u64,
    /// What an answer named that was not passed on. Once one names another entry, the follower is known to follow after Raft asked for this.
    withheld: Option<Option<LogId>>,
    watch: TransferWatch,
    _sending: AbortOnDropHandle<()>,
}

impl AppendAnswers {
    async fn next(mut self) -> Option<(Result<Appended, RpcError>, Option<Self>)> {
        loop {
            let due = self.sent.requests.load(Ordering::SeqCst) > self.received;
            let answer = self.reader.next::<AppendAnswer>();
            // A timer would wake an idle leader for nothing.
            let answer = match due {
                true => self.watch.unless_silent(answer).await,
                false => tokio::select! {
                    biased;
                    answer = answer => Ok(answer),
                    () = self.sent.another.notified() => continue,
                },
            };
            match answer {
                Ok(Ok(Some(answer))) => {
                    self.received += 1;
                    let result = match wire::append_result(answer) {
                        Ok(result) => result,
                        Err(why) => return Some((Err(unreachable(&io::Error::other(why))), None)),
                    };
                    let is_outdated = self.received <= self.sent.outdated.load(Ordering::SeqCst);
                    let (result, through) = match result {
                        Ok(named) if is_outdated => match self.withheld.replace(named) {
                            Some(earlier) if earlier != named => (Ok(earlier), self.received - 1),
                            _ => continue,
                        },
                        other => {
                            self.withheld = None; // This one names as much or more.
                            (other, self.received)
                        }
                    };
                    // What is withheld is owed still.
                    self.sent.answered.store(through, Ordering::SeqCst);
                    // After a conflict or a higher vote the follower takes nothing more from this stream.
                    let rest = result.is_ok().then_some(self);
                    return Some((Ok(result), rest));
                }
                Ok(Ok(None)) => return None,
                Ok(Err(error)) => return Some((Err(unreachable(&error.into())), None)),
                Err(error) => return Some((Err(unreachable(&error)), None)),
            }
        }
    }
}

impl<S: SnapshotSource> NetStreamAppend<Types> for Link<S> {
    fn stream_append<'s, I>(
        &'s mut self,
        input: I,
        _: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<Appended, RpcError>>, RpcError>>
    where
        I: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            let answers: BoxStream<'s, _> = match self.lane {
                Lane::Heartbeat => Box::pin(stream::unfold((self, input), |(link, mut input)| async {
                    let request = input.next().await?;
                    let answer = with_own_limit(link.beat(&request)).await.map_err(|error| unreachable(&error));
                    Some((answer, (link, input)))
                })),
                _ => {
                    let appending =
                        if self.electors.know(self.to) { self.search(input).await } else { self.append(input).await };
                    appending.map_err(|error| unreachable(&error))?
                }
            };
            Ok(answers)
        })
    }
}

impl<S: SnapshotSource> NetVote<Types> for Link<S> {
    async fn vote(&mut self, request: VoteRequest<Types>, _: RPCOption) -> Result<VoteResponse<Types>, RpcError> {
        let answer = with_own_limit(async {
            let answer = self.vote_call(Request::Vote(request.clone().into()), self.deadlines.silence).await;
            // A winner would wait for its own vote anyway, and openraft would count that time as lost contact with its majority.
            self.election.written().await;
            answer
        })
        .await?;
        self.electors.note(self.to, &request, &answer);
        Ok(answer)
    }

    async fn pre_vote(&mut self, request: VoteRequest<Types>, _: RPCOption) -> Result<VoteResponse<Types>, RpcError> {
        if !self.election.may_campaign() {
            return Err(unreachable(&io::Error::other("the last election has not had its time yet")));
        }
        with_own_limit(async {
            let limit = self.prompt_limit().await.map_err(|error| unreachable(&error))?;
            self.vote_call(Request::PreVote(request.into()), limit).await
        })
        .await
    }
}

impl<S: SnapshotSource> NetTransferLeader<Types> for Link<S> {
    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        _: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RpcError> {
        match with_own_limit(self.call(Request::Transfer((&request).into()), self.deadlines.open)).await? {
            Answer::Transfer(answer) => Ok(wire::transfer_response(answer)),
            other => Err(misunderstood(&other)),
        }
    }
}

impl<S: SnapshotSource> NetBackoff<Types> for Link<S> {
    fn backoff(&self) -> Option<Backoff> {
        // The pool of peers has pauses of its own after failed dials.
        Some(Backoff::new(std::iter::repeat(BACKOFF)))
    }
}

impl<S: SnapshotSource> NetSnapshot<Types> for Link<S> {
    type SnapshotData = S;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot<CommittedLeaderId, RaftId, Voter, S>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let Snapshot { meta, snapshot } = snapshot;
        let header = SnapshotHeader::new(vote, &meta);
        tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            done = self.send_snapshot(header, snapshot) => match done {
                Ok(vote) => Ok(SnapshotResponse::new(vote)),
                Err(error) => Err(StreamingError::Unreachable(Unreachable::new(&error))),
            },
        }
    }
}

impl<S: SnapshotSource> Link<S> {
    async fn send_snapshot(&self, header: SnapshotHeader, snapshot: S) -> io::Result<Vote> {
        let (writer, reader) = self.open(Channel::RaftCall, self.deadlines.silence).await?;
        let receiving = receive_progress(reader, self.watch(&writer));
        let reading = async {
            let envelope = Envelope { to: Some(self.to), request: Request::Snapshot(header) };
            send_chunks(envelope, snapshot, writer).await?;
            std::future::pending::<io::Result<Vote>>().await
        };
        tokio::select! {
            biased;
            vote = receiving => vote,
            unreadable = reading => unreadable,
        }
    }
}

/// Sends all of a snapshot. It fails only where the snapshot cannot be read: where the receiver takes no more, its last word
/// or its silence says why.
async fn send_chunks<S: SnapshotSource>(envelope: Envelope, snapshot: S, mut writer: FrameWriter) -> io::Result<()> {
    let mut taken = writer.send(&envelope).await.is_ok();
    let mut pieces = snapshot.pieces();
    while taken {
        let next;
        (next, pieces) = DiskThreads::Read.run(move || (pieces.next(), pieces)).await;
        let Some(mut piece) = next.transpose()? else { break };
        while taken && !piece.is_empty() {
            let bytes = piece.split_to(piece.len().min(CHUNK));
            taken = writer.send(&Chunk { bytes, last: false }).await.is_ok();
        }
    }
    if taken && writer.send(&Chunk { bytes: Bytes::new(), last: true }).await.is_ok() {
        writer.finish();
    }
    Ok(())
}

async fn receive_progress(mut reader: FrameReader, mut watch: TransferWatch) -> io::Result<Vote> {
    loop {
        match watch.unless_silent(reader.expect::<SnapshotProgress>()).await?? {
            SnapshotProgress::Taken | SnapshotProgress::Installing => {}
            SnapshotProgress::Installed(vote) => return Ok(vote.into()),
            SnapshotProgress::Failed(why) => return Err(io::Error::other(why)),
        }
    }
}

fn unreachable(error: &io::Error) -> RpcError {
    RPCError::Unreachable(Unreachable::new(error))
}

fn misunderstood(answer: &Answer) -> RpcError {
    RPCError::Network(NetworkError::new(&AnyError::error(format!("the answer does not match the request: {answer:?}"))))
}

/// The shortest limit on silence. It is far longer than an fsync of any disk that still works.
const SHORTEST_SILENCE: Duration = Duration::from_secs(60);
/// While an answer is overdue, the leader looks this often whether the transfer moves.
const LOOK: Duration = Duration::from_secs(1);
/// A follower hears this soon what is committed: what it serves itself is no older. Heartbeats that come as often tell it.
const COMMIT_TOLD_WITHIN: Duration = Duration::from_millis(50);
/// Where they are rarer, it waits so long for something else that is to be said.
const COMMIT_WAITS: Duration = Duration::from_millis(5);
/// Between tries to reach a voter that does not answer.
const BACKOFF: Duration = Duration::from_millis(100);
/// Most bytes in one chunk of a snapshot.
const CHUNK: usize = 1 << 20;

#[cfg(test)]
mod tests;
