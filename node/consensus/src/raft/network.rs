//! Implements the client side of Raft: openraft's network on top of the pool of connections.
//!
//! ```text
//!   append     one stream per follower, with pipelined requests; it is given up only after a long silence
//!   heartbeat  one stream for all heartbeats, on a connection of its own, so that they never queue behind an append
//!   vote, pre-vote, transfer   one stream each
//!   snapshot   one stream, in chunks of at most 1 MiB; its deadline counts from the last progress
//! ```
//!
//! Openraft does not cancel a call whose deadline has passed, so each call here has a timeout of its own.
//!
//! The server side is [`super::service`].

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
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use openraft::{AnyError, EntryPayload, OptionalSend};
use pando_client::frames::{FrameReader, FrameWriter, Traffic};
use pando_node_host::threads::DiskThreads;
use pando_node_host::transport::peers::{Lane, Peers};
use pando_protocol::codec;
use pando_protocol::ids::NodeName;
use pando_protocol::message::Channel;
use pando_protocol::pauses::Pauses;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::old_voters::OldVoters;
use super::types::{CommittedLeaderId, Entry, Membership, RaftId, Types, Vote, Voter};
use super::votes::Election;
use super::wire::{self, Answer, AppendAnswer, Chunk, Envelope, Request, SnapshotHeader, SnapshotProgress};
use crate::instruments::Progress;
use crate::storage::snapshot::Snapshot;

/// The deadlines of Raft's network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Deadlines {
    /// The time limit for opening a stream.
    pub open: Duration,
    /// The time limit for a heartbeat or a pre-vote, whose answers need no disk write. Three round-trip times of the
    /// connection are added to it.
    pub prompt: Duration,
    /// How long to wait for a voter's answer while no data moves. It is long because the voter's disk may be slow, and
    /// sending everything again would not help. A dead voter is noticed much sooner, because its connection ends.
    pub silence: Duration,
    /// Whether heartbeats are frequent enough to bring followers the commit index. If so, the leader sends no empty
    /// append just to announce that index.
    pub heartbeats_carry_commits: bool,
}

impl Deadlines {
    /// Derives the deadlines from the heartbeat interval and the longest election timeout.
    pub fn of(heartbeat: Duration, longest_election: Duration) -> Self {
        Self {
            open: longest_election * 4 / 3,
            prompt: heartbeat * 2,
            silence: (longest_election * 7).max(SHORTEST_SILENCE),
            heartbeats_carry_commits: heartbeat <= COMMIT_SENT_WITHIN,
        }
    }
}

/// Creates the clients through which openraft reaches other voters.
#[derive(Debug)]
pub struct Network {
    /// The pool of connections to other nodes.
    pub peers: Peers,
    /// How long requests may take.
    pub deadlines: Deadlines,
    /// Tracks whether an election is under way. This voter sends no pre-votes meanwhile, so that it does not interrupt
    /// it.
    pub election: Election,
    /// Counts the progress of slow transfers of the log.
    pub progress: Progress,
    /// Excludes the voters of old releases from elections.
    pub old_voters: OldVoters,
}

/// The Raft client for one other voter. It uses either the connection for heartbeats or the one for all other Raft
/// requests.
#[derive(Debug)]
pub struct Link {
    peers: Peers,
    deadlines: Deadlines,
    lane: Lane,
    to: RaftId,
    // The name of the voter. It is `None` only in the default value that openraft requires of its node type.
    name: Option<NodeName>,
    address: String,
    election: Election,
    progress: Progress,
    old_voters: OldVoters,
    /// The stream on which the last heartbeat was answered. The next heartbeat uses it again.
    heartbeats: Option<(FrameWriter, FrameReader)>,
    /// The pause before the next transfer of a snapshot. It grows while the voter refuses them.
    snapshot_pause: Duration,
}

impl Network {
    fn link(&self, lane: Lane, to: RaftId, voter: &Voter) -> Link {
        let Voter { name, address } = voter.clone();
        let peers = self.peers.clone();
        let deadlines = self.deadlines;
        let election = self.election.clone();
        let progress = self.progress.clone();
        Link {
            peers,
            deadlines,
            lane,
            to,
            name,
            address,
            election,
            progress,
            old_voters: self.old_voters.clone(),
            heartbeats: None,
            snapshot_pause: Duration::ZERO,
        }
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Link;

    async fn new_client(&mut self, to: RaftId, voter: &Voter) -> Link {
        self.link(Lane::Raft, to, voter)
    }

    async fn new_heartbeat_client(&mut self, to: RaftId, voter: &Voter) -> Link {
        self.link(Lane::Heartbeat, to, voter)
    }
}

type RpcError = RPCError<Types>;
type Appended = AppendResult<Types>;

impl Link {
    fn name(&self) -> io::Result<&NodeName> {
        self.name
            .as_ref()
            .ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "the member has no name"))
    }

    async fn open(&self, channel: Channel, limit: Duration) -> io::Result<(FrameWriter, FrameReader)> {
        self.peers
            .open(self.lane, channel, self.name()?, &self.address, limit)
            .await
    }

    /// The time limit for a request whose answer needs no disk write. It includes three round-trip times of the
    /// connection, so it grows if the network is congested.
    async fn prompt_limit(&self) -> io::Result<Duration> {
        let connection = self
            .peers
            .connection(self.lane, self.name()?, &self.address, self.deadlines.prompt)
            .await?;
        Ok(self.deadlines.prompt + connection.rtt() * 3)
    }

    async fn call(&self, request: Request, limit: Duration) -> Result<Answer, RpcError> {
        let call = async {
            let name = self.name()?;
            let envelope = Envelope {
                to: Some(self.to),
                request,
            };
            self.peers
                .call::<_, Result<Answer, String>>(self.lane, Channel::RaftCall, name, &self.address, &envelope, limit)
                .await?
                .map_err(io::Error::other)
        };
        call.await.map_err(|error| unreachable(&error))
    }

    async fn vote_call(&self, request: Request, limit: Duration) -> Result<VoteResponse<Types>, RpcError> {
        let check = async { self.old_voters.check(&self.peers, self.name()?, &self.address).await };
        check.await.map_err(|error| unreachable(&error))?;
        match self.call(request, limit).await? {
            Answer::Vote(answer) => Ok(answer.into()),
            other => Err(unexpected_answer(&other)),
        }
    }

    /// Sends one heartbeat and reads its answer. A follower gets up to twenty heartbeats a second, so they all reuse
    /// one stream. A new stream for each would waste packets and tasks.
    async fn send_heartbeat(&mut self, request: &AppendEntriesRequest<Types>) -> io::Result<Appended> {
        timeout(self.prompt_limit().await?, self.heartbeat_without_limit(request)).await?
    }

    async fn heartbeat_without_limit(&mut self, request: &AppendEntriesRequest<Types>) -> io::Result<Appended> {
        let frames = encode(self.to, request)?;
        // The stream is taken out while it is in use. If this call is cancelled, the stream is dropped, so that the
        // late answer cannot be mistaken for that of the next heartbeat.
        if let Some(stream) = self.heartbeats.take()
            && let Ok(result) = self.heartbeat_on(stream, &frames).await
        {
            return Ok(result);
        }
        let stream = self.open(Channel::RaftAppend, self.deadlines.open).await?;
        self.heartbeat_on(stream, &frames).await
    }

    async fn heartbeat_on(&mut self, stream: (FrameWriter, FrameReader), frames: &[u8]) -> io::Result<Appended> {
        let (mut writer, mut reader) = stream;
        writer.send_frames(frames).await?;
        let result = wire::append_result(reader.expect::<AppendAnswer>().await?).map_err(io::Error::other)?;
        // Keep the stream for the next heartbeat only after a success. After a conflict or a higher vote, the follower
        // reads nothing more from it.
        self.heartbeats = result.is_ok().then_some((writer, reader));
        Ok(result)
    }

    async fn append<I>(&self, requests: I) -> io::Result<BoxStream<'static, Result<Appended, RpcError>>>
    where
        I: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        let (writer, reader) = self.open(Channel::RaftAppend, self.deadlines.open).await?;
        let sent = Arc::new(AppendCounts::default());
        let watch = self.watch(&writer);
        // Check the first append of the stream for entries that the follower already has, and leave those out. Later
        // appends need no check, because each continues where the one before it ended.
        let mut first = Some(self.duplicate());
        let requests = Box::pin(requests.then(move |request| {
            let link = first.take();
            async move {
                match link {
                    Some(link) => link.without_known_entries(request).await,
                    None => request,
                }
            }
        }));
        let sending = AbortOnDropHandle::new(tokio::spawn(send_appends(
            self.to,
            requests,
            writer,
            sent.clone(),
            self.deadlines,
        )));
        let answers = AppendAnswers {
            reader,
            sent,
            received: 0,
            watch,
            _sending: sending,
        };
        Ok(Box::pin(stream::unfold(Some(answers), |answers| async {
            answers?.next().await
        })))
    }

    /// Asks the follower whether it already has most of a large append, and if so removes those entries from the
    /// request.
    ///
    /// A new leader finds the end of each follower's log by sending appends, which often repeat entries that the
    /// follower has. The leader can renew no lease until a majority has caught up with its log. On a slow link,
    /// resending one large entry could delay that for so long that leases expire.
    async fn without_known_entries(&self, mut request: AppendEntriesRequest<Types>) -> AppendEntriesRequest<Types> {
        let Some(position) = entry_to_ask_about(&request.entries) else {
            return request;
        };
        let prev_log_id = Some(request.entries[position].log_id);
        let question = AppendEntriesRequest {
            prev_log_id,
            entries: Vec::new(),
            ..request
        };
        // Drop the leading entries only if the follower confirms that it has them. After any other result, send the
        // whole append, so that openraft sees the follower's answer to it.
        if let Ok(Ok(AppendAnswer::Matches(_))) = timeout(self.deadlines.silence, self.ask(&question)).await {
            request.entries.drain(..=position);
            request.prev_log_id = prev_log_id;
        }
        request
    }

    /// Sends one empty append to test whether the follower has a certain entry. It uses a separate stream, because the
    /// follower ends a stream once it has reported a conflict on it.
    async fn ask(&self, question: &AppendEntriesRequest<Types>) -> io::Result<AppendAnswer> {
        let (mut writer, mut reader) = self.open(Channel::RaftAppend, self.deadlines.open).await?;
        writer.send_frames(&encode(self.to, question)?).await?;
        writer.finish();
        Ok(reader.expect::<AppendAnswer>().await?)
    }

    /// Another client for the same voter and lane.
    fn duplicate(&self) -> Self {
        let peers = self.peers.clone();
        let name = self.name.clone();
        let address = self.address.clone();
        let election = self.election.clone();
        let progress = self.progress.clone();
        Self {
            peers,
            name,
            address,
            election,
            progress,
            old_voters: self.old_voters.clone(),
            heartbeats: None,
            ..*self
        }
    }

    fn watch(&self, writer: &FrameWriter) -> TransferWatch {
        TransferWatch {
            traffic: writer.traffic(),
            progress: self.progress.clone(),
            limit: self.deadlines.silence,
        }
    }
}

/// Picks the entry of a large append that the leader asks the follower about, to avoid resending what the follower has.
/// It is the earliest entry after which at most [`SENT_UNASKED`] bytes remain, so little is left to send if the
/// follower has it. Returns its position, or `None` if the whole append is within that size.
fn entry_to_ask_about(entries: &[Entry]) -> Option<usize> {
    let mut bytes = 0;
    entries.iter().rposition(|entry| {
        if let EntryPayload::Normal(batch) = &entry.payload {
            bytes += batch.bytes().len();
        }
        bytes > SENT_UNASKED
    })
}

/// Waits for the answers to appends or to a snapshot, for as long as the transfer makes progress.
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
            if let Ok(answer) = timeout(CHECK_EVERY.min(self.limit), &mut answer).await {
                return Ok(answer);
            }
            if self.traffic.has_moved() {
                self.progress.note();
                moved = Instant::now();
            }
        }
        Err(io::Error::new(
            io::ErrorKind::TimedOut,
            format!("no progress within {:?}", self.limit),
        ))
    }
}

/// Writes appends to a follower's stream as openraft produces them. If one cannot be sent, the stream is reset, which
/// also stops the reader of the answers.
///
/// After the first append, an empty one only announces the commit index. It is held back and dropped if another append
/// follows, because every append and heartbeat carries that index too. Under load this halves the number of appends,
/// and in a quiet cluster it saves the follower a wakeup.
async fn send_appends(
    to: RaftId,
    requests: impl Stream<Item = AppendEntriesRequest<Types>> + Unpin,
    mut writer: FrameWriter,
    sent: Arc<AppendCounts>,
    deadlines: Deadlines,
) {
    // Fuse `requests`, because the loop below may poll it again after it has ended.
    let mut requests = requests.fuse();
    let mut next = requests.next().await;
    while let Some(request) = next.take() {
        if request.entries.is_empty() && sent.requests.load(Ordering::SeqCst) > 0 {
            let later = match deadlines.heartbeats_carry_commits {
                true => Ok(requests.next().await),
                false => timeout(COMMIT_WAITS, requests.next()).await,
            };
            if let Ok(Some(later)) = later {
                next = Some(later);
                continue;
            }
        }
        // Count the request before writing it, so that the reader of the answers never gets more answers than it
        // expects.
        sent.requests.fetch_add(1, Ordering::SeqCst);
        sent.another.notify_one();
        let written = match encode(to, &request) {
            // This write needs no timeout. The reader of the answers already expects an answer to this append, and
            // aborts this task if the transfer stalls.
            Ok(frames) => writer.send_frames(&frames).await.map_err(io::Error::from),
            Err(error) => {
                // Encoding fails if an entry exceeds the size limit of a frame. Such an entry can never be replicated,
                // so it is a bug if one is in the log.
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

/// Encodes an append as a header and one frame per entry, so that only a single entry must fit into a frame.
fn encode(to: RaftId, request: &AppendEntriesRequest<Types>) -> io::Result<Vec<u8>> {
    let header = wire::append_header(to, request).map_err(io::Error::other)?;
    let mut frames = codec::frame(&header).map_err(io::Error::other)?;
    for entry in &request.entries {
        frames.extend_from_slice(&wire::entry_frame(entry).map_err(io::Error::other)?);
    }
    Ok(frames)
}

/// Counts the requests that were sent on a stream of appends.
#[derive(Default)]
struct AppendCounts {
    requests: AtomicU64,
    /// Notified after each request, so that the task that reads the follower's answers starts its timeout.
    another: Notify,
}

/// The answers to a stream of appends.
struct AppendAnswers {
    reader: FrameReader,
    sent: Arc<AppendCounts>,
    received: u64,
    watch: TransferWatch,
    _sending: AbortOnDropHandle<()>,
}

impl AppendAnswers {
    async fn next(mut self) -> Option<(Result<Appended, RpcError>, Option<Self>)> {
        loop {
            let due = self.sent.requests.load(Ordering::SeqCst) > self.received;
            let answer = self.reader.next::<AppendAnswer>();
            // Use a timeout only while an append is unanswered. Otherwise the timer would wake an idle leader for
            // nothing.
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
                    // Continue reading only after a success. After a conflict or a higher vote, the follower handles no
                    // more appends on this stream.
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

impl NetStreamAppend<Types> for Link {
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
                    let answer = link.send_heartbeat(&request).await.map_err(|error| unreachable(&error));
                    Some((answer, (link, input)))
                })),
                _ => self.append(input).await.map_err(|error| unreachable(&error))?,
            };
            Ok(answers)
        })
    }
}

impl NetVote<Types> for Link {
    async fn vote(&mut self, request: VoteRequest<Types>, _: RPCOption) -> Result<VoteResponse<Types>, RpcError> {
        let answer = self
            .vote_call(Request::Vote(request.into()), self.deadlines.silence)
            .await;
        // Pass the other voter's answer to openraft only once this candidate's own vote is on disk. The candidate
        // cannot lead or send heartbeats before that anyway. If openraft saw it win earlier, it would count the wait
        // for the disk as time without contact to the majority.
        self.election.written().await;
        answer
    }

    async fn pre_vote(&mut self, request: VoteRequest<Types>, _: RPCOption) -> Result<VoteResponse<Types>, RpcError> {
        if !self.election.may_campaign() {
            return Err(unreachable(&io::Error::other(
                "the last election has not had its time yet",
            )));
        }
        let limit = self.prompt_limit().await.map_err(|error| unreachable(&error))?;
        self.vote_call(Request::PreVote(request.into()), limit).await
    }
}

impl NetTransferLeader<Types> for Link {
    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        _: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RpcError> {
        match self
            .call(Request::Transfer((&request).into()), self.deadlines.open)
            .await?
        {
            Answer::Transfer(answer) => Ok(wire::transfer_response(answer)),
            other => Err(unexpected_answer(&other)),
        }
    }
}

impl NetBackoff<Types> for Link {
    fn backoff(&self) -> Option<Backoff> {
        // A constant pause between retries is enough, because the connection pool backs off by itself after failed
        // dials.
        Some(Backoff::new(std::iter::repeat(BACKOFF)))
    }
}

impl NetSnapshot<Types> for Link {
    type SnapshotData = Snapshot;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: openraft::Snapshot<CommittedLeaderId, Membership, Snapshot>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let openraft::Snapshot { meta, snapshot } = snapshot;
        let header = SnapshotHeader::new(vote, &meta);
        tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            done = self.send_snapshot_after_pause(header, snapshot) => match done {
                Ok(vote) => Ok(SnapshotResponse::new(vote)),
                Err(error) => Err(StreamingError::Unreachable(Unreachable::new(&error))),
            },
        }
    }
}

impl Link {
    async fn send_snapshot_after_pause(&mut self, header: SnapshotHeader, snapshot: Snapshot) -> io::Result<Vote> {
        if !self.snapshot_pause.is_zero() {
            tokio::time::sleep(self.snapshot_pause).await;
        }
        if snapshot.is_damaged() {
            self.snapshot_pause = Duration::ZERO;
            return Err(io::Error::other(
                "the snapshot is damaged, and a new one is being written",
            ));
        }
        let sent = self.send_snapshot(header, snapshot.clone()).await;
        if sent
            .as_ref()
            .is_err_and(|error| error.kind() == io::ErrorKind::InvalidData)
        {
            snapshot.doubt();
            self.snapshot_pause = SNAPSHOT_PAUSES.after(self.snapshot_pause);
        } else {
            self.snapshot_pause = Duration::ZERO;
        }
        sent
    }

    async fn send_snapshot(&self, header: SnapshotHeader, snapshot: Snapshot) -> io::Result<Vote> {
        let (writer, reader) = self.open(Channel::RaftCall, self.deadlines.silence).await?;
        let receiving = receive_progress(reader, self.watch(&writer));
        let reading = async {
            let envelope = Envelope {
                to: Some(self.to),
                request: Request::Snapshot(header),
            };
            send_chunks(envelope, snapshot, writer)
                .await
                .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
            std::future::pending::<io::Result<Vote>>().await
        };
        tokio::select! {
            biased;
            vote = receiving => vote,
            unreadable = reading => unreadable,
        }
    }
}

/// Sends a snapshot to a follower in chunks. This fails only if the snapshot cannot be read from disk. A failed send is
/// not reported here, because `receive_progress` gets the reason from the follower or times out.
#[expect(clippy::disallowed_methods, reason = "on the disk threads")]
async fn send_chunks(envelope: Envelope, snapshot: Snapshot, mut writer: FrameWriter) -> io::Result<()> {
    let mut taken = writer.send(&envelope).await.is_ok();
    let mut pieces = snapshot.chunks();
    while taken {
        let next;
        (next, pieces) = DiskThreads::Read.run(move || (pieces.next(), pieces)).await;
        let Some(piece) = next.transpose()? else { break };
        taken = writer
            .send(&Chunk {
                bytes: piece.into(),
                last: false,
            })
            .await
            .is_ok();
    }
    if taken
        && writer
            .send(&Chunk {
                bytes: Bytes::new(),
                last: true,
            })
            .await
            .is_ok()
    {
        writer.finish();
    }
    Ok(())
}

async fn receive_progress(mut reader: FrameReader, mut watch: TransferWatch) -> io::Result<Vote> {
    loop {
        match watch.unless_silent(reader.expect::<SnapshotProgress>()).await?? {
            SnapshotProgress::Taken | SnapshotProgress::Installing => {}
            SnapshotProgress::Installed(vote) => return Ok(vote.into()),
            SnapshotProgress::Failed(why) => return Err(io::Error::new(io::ErrorKind::InvalidData, why)),
        }
    }
}

fn unreachable(error: &io::Error) -> RpcError {
    RPCError::Unreachable(Unreachable::new(error))
}

fn unexpected_answer(answer: &Answer) -> RpcError {
    RPCError::Network(NetworkError::new(&AnyError::error(format!(
        "the answer does not match the request: {answer:?}"
    ))))
}

/// The lower bound of [`Deadlines::silence`], the wait for a voter's answer while no data moves. It is far longer than
/// an fsync on any disk that still works.
const SHORTEST_SILENCE: Duration = Duration::from_secs(60);
/// While the leader waits for a follower's answer, it checks this often whether data still moves on the connection.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// A follower should learn a new commit index within this time, so that its copy of the state stays fresh. If
/// heartbeats are at least this frequent, they bring the index, and no extra append is sent for it.
const COMMIT_SENT_WITHIN: Duration = Duration::from_millis(50);
/// How long the leader holds back an empty append that only announces the commit index. If another append follows in
/// that time, the empty one is dropped. This applies only if heartbeats are too rare to bring the index.
const COMMIT_WAITS: Duration = Duration::from_millis(5);
/// The most bytes of entries that the leader sends in the first append of a stream without asking whether the follower
/// already has them. Sending this much takes 26 ms at 10 Mbit/s. For a larger append, asking first is worth a round
/// trip.
const SENT_UNASKED: usize = 32 << 10;
/// The pauses after refused snapshots. The leader checks its own file within the first. The longest lets a voter catch
/// up soon after its disk has room again.
const SNAPSHOT_PAUSES: Pauses = Pauses::doubling(Duration::from_secs(1), Duration::from_secs(8));
/// The pause between two attempts to reach a voter that does not answer.
const BACKOFF: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests;
