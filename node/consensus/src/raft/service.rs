//! Implements the server side of Raft. It checks the sender of each request, and passes the request to openraft.
//!
//! A voter's certificate proves its name, and its messages claim a Raft id. If the membership has that id, the id must
//! belong to that name. An unknown id is accepted only from a name that the membership or the directory (this node's
//! list of voter addresses) contains.
//!
//! Two cases need unknown ids. First, a wiped voter returns with a new id and may become the leader. A follower that is
//! behind then learns the id only from that leader's appends. Second, a node that waits to be added knows only the
//! names in the directory.
//!
//! A request for another Raft id than this voter's is refused. It was meant for the voter that ran here before the data
//! was lost. It also shows that a cluster exists, so an empty node must not create a second one.

use std::future::Future;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, TransferLeaderResponse, VoteRequest};
use openraft::{RaftState, Snapshot};
use pando_client::frames::{FrameReader, FrameWriter};
use pando_client::identity::PeerName;
use pando_client::quic::Purpose;
use pando_node_host::directory::Directory;
use pando_node_host::threads::{DiskThreads, Pool};
use pando_node_host::transport::server::IncomingStream;
use pando_protocol::ids::NodeName;
use pando_protocol::session::Members;
use tokio::time::{interval, timeout};

use super::Raft;
use super::types::{LogId, Membership, RaftId, Types, Vote, are_consecutive};
use super::votes::Election;
use super::wire::{
    self, Answer, AppendAnswer, AppendHeader, Ballot, Chunk, Envelope, Introduction, Request, SnapshotHeader,
    SnapshotProgress,
};
use crate::storage::log::LogStore;
use crate::storage::snapshot::SnapshotStore;

/// Serves the streams of other voters. Cheap to clone.
#[derive(Clone)]
pub struct Service {
    /// The Raft instance.
    pub raft: Raft,
    /// The Raft log. Each request of a leader is checked against it, and refused if it contradicts a committed entry.
    pub log: LogStore,
    /// Receives the leader's snapshots.
    pub snapshots: SnapshotStore,
    /// The name of this node.
    pub own: NodeName,
    /// This node's list of voter addresses. The nodes in it may send Raft requests even if they are not in the
    /// membership.
    pub directory: Directory,
    /// Set when a peer's request shows that the cluster already exists, such as a leader's announcement. A node with an
    /// empty data folder checks this flag, so that it does not create a second cluster after losing its data.
    pub evidence: Evidence,
    /// The newest version of the state machine's rules that this node reports as supported when the leader asks.
    pub rules: u32,
    /// The state of the current election. Pre-votes are refused while an election is under way.
    pub election: Election,
}

/// Whether a Raft request from a peer has shown that the cluster already exists. If so, a node with an empty data
/// folder must not create a new one. Clones share the flag, and it is never reset.
#[derive(Debug, Clone, Default)]
pub struct Evidence(Arc<AtomicBool>);

impl Evidence {
    /// Notes that a cluster exists.
    pub fn note(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Whether a cluster is known to exist.
    pub fn cluster_exists(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

impl Service {
    /// Serves one stream of [`pando_protocol::message::Channel::RaftAppend`] until its leader closes it or is deposed.
    ///
    /// An error only means that the stream ended early, and can be ignored.
    pub async fn serve_append(&self, stream: IncomingStream) -> io::Result<()> {
        if stream.purpose == Purpose::Heartbeats {
            return self.serve_heartbeats(stream).await;
        }
        let IncomingStream {
            peer,
            reader,
            mut writer,
            connection: _connection,
            ..
        } = stream;
        let refusal = Arc::new(OnceLock::new());
        let state = (reader, self.clone(), peer, refusal.clone());
        let requests = stream::unfold(state, |(mut reader, service, peer, refusal)| async move {
            match service.next_append(&mut reader, &peer).await {
                Ok(request) => request.map(|request| (request, (reader, service, peer, refusal))),
                Err(error) => {
                    tracing::debug!(%peer, %error, "an append was refused");
                    // Keep the reason, to send it to the leader after the earlier answers. A refusal ends the stream,
                    // so there is at most one.
                    let _ = refusal.set(error.to_string());
                    None
                }
            }
        });
        let mut results = std::pin::pin!(self.raft.stream_append(requests));
        while let Some(result) = results.next().await {
            let result = result.map_err(io::Error::other)?;
            in_time(writer.send(&wire::append_answer(result))).await??;
        }
        if let Some(why) = refusal.get() {
            in_time(writer.send(&AppendAnswer::Refused(why.clone()))).await??;
        }
        finish(&mut writer).await;
        Ok(())
    }

    async fn serve_heartbeats(&self, stream: IncomingStream) -> io::Result<()> {
        let IncomingStream {
            peer,
            mut reader,
            mut writer,
            connection: _connection,
            ..
        } = stream;
        loop {
            let answer = match self.next_append(&mut reader, &peer).await {
                Ok(Some(heartbeat)) => self.answer_heartbeat(heartbeat).await?,
                Ok(None) => break,
                Err(error) => AppendAnswer::Refused(error.to_string()),
            };
            in_time(writer.send(&answer)).await??;
            if !matches!(answer, AppendAnswer::Matches(_)) {
                break;
            }
        }
        finish(&mut writer).await;
        Ok(())
    }

    /// Answers a heartbeat as soon as it is clear that this voter follows its sender, without waiting for the disk.
    ///
    /// Openraft would answer only once all earlier entries are on disk. The leader needs these answers to renew leases,
    /// so a slow disk would let all leases expire. The early answer is safe, because the leader never takes it as a
    /// sign that entries are stored.
    async fn answer_heartbeat(&self, heartbeat: AppendEntriesRequest<Types>) -> io::Result<AppendAnswer> {
        let vote = heartbeat.vote;
        let previous = heartbeat.prev_log_id;
        let is_empty = heartbeat.entries.is_empty();
        let mut answered = std::pin::pin!(self.raft.append_entries(heartbeat));
        // Answer the heartbeat with whichever comes first: openraft's own answer, which may wait for the disk, or a
        // check in memory that this voter follows the sender. Poll openraft first, because the heartbeat itself may
        // make this voter follow the sender, and the check must see that.
        let response = tokio::select! {
            biased;
            response = &mut answered => response,
            Ok(true) = self.raft.with_raft_state(move |state| follows(state, vote, previous)), if is_empty => {
                return Ok(AppendAnswer::Matches(previous.map(Into::into)));
            }
        };
        Ok(wire::append_answer(response.map_err(io::Error::other)?))
    }

    /// Serves one stream of [`pando_protocol::message::Channel::RaftCall`].
    ///
    /// An error only means that the request or its answer was lost, and can be ignored.
    pub async fn serve_call(&self, stream: IncomingStream) -> io::Result<()> {
        let IncomingStream {
            peer,
            mut reader,
            mut writer,
            connection: _connection,
            ..
        } = stream;
        let Envelope { to, request } = in_time(reader.expect::<Envelope>()).await??;
        if let Request::Snapshot(header) = request {
            let service = self.clone();
            return Pool::Work
                .run(async move {
                    service
                        .receive_snapshot(to, header, &peer, &mut reader, &mut writer)
                        .await
                })
                .await;
        }
        let answer: Result<Answer, String> = self.answer(to, request, &peer).await.map_err(|error| error.to_string());
        in_time(writer.send(&answer)).await??;
        finish(&mut writer).await;
        Ok(())
    }

    async fn next_append(
        &self,
        reader: &mut FrameReader,
        peer: &PeerName,
    ) -> io::Result<Option<AppendEntriesRequest<Types>>> {
        let Some(header) = reader.next::<AppendHeader>().await? else {
            return Ok(None);
        };
        self.check(peer, header.vote.leader.node, Some(header.to))?;
        let mut entries = Vec::new();
        let mut bytes = 0;
        for _ in 0..header.entries {
            reader.limit_silence(Some(STEP));
            let body = reader.next_body().await?.ok_or(io::ErrorKind::UnexpectedEof)?;
            reader.limit_silence(None);
            bytes += body.len();
            if bytes > APPEND {
                return Err(invalid(format!("an append of more than {APPEND} bytes")));
            }
            let entry = match body.len() > READ_IN_PLACE {
                true => Pool::Work.run(async move { wire::entry_in(&body) }).await,
                false => wire::entry_in(&body),
            };
            entries.push(entry.map_err(|error| invalid(error.to_string()))?);
        }
        let request = wire::append_request(header, entries);
        let ids = request.entries.iter().map(|entry| entry.log_id);
        if !are_consecutive(request.prev_log_id, ids.clone()) {
            return Err(invalid("the entries of an append do not follow each other".to_owned()));
        }
        self.log
            .ensure_agrees(&request.vote, request.prev_log_id.into_iter().chain(ids))?;
        Ok(Some(request))
    }

    async fn answer(&self, to: Option<RaftId>, request: Request, peer: &PeerName) -> io::Result<Answer> {
        match request {
            Request::Vote(ballot) => {
                self.check(peer, ballot.vote.leader.node, to)?;
                let response = self
                    .raft
                    .vote(self.vote_request(ballot).await?)
                    .await
                    .map_err(io::Error::other)?;
                debug_assert!(
                    !response.vote_granted || self.log.synced_term() >= response.vote.leader_id.term,
                    "a vote must be on disk before it is granted"
                );
                Ok(Answer::Vote(response.into()))
            }
            Request::PreVote(ballot) => {
                self.check(peer, ballot.vote.leader.node, to)?;
                let last_term = ballot.last.map_or(0, |last| last.leader.term);
                if self.election.refuses_pre_vote(last_term) {
                    return Err(refused("an election is under way".to_owned()));
                }
                let response = self.raft.pre_vote(ballot.into()).await.map_err(io::Error::other)?;
                Ok(Answer::Vote(response.into()))
            }
            Request::Transfer(transfer) => {
                self.check(peer, transfer.from.leader.node, to)?;
                let response = self.handle_transfer(transfer.into()).await?;
                Ok(Answer::Transfer(wire::transfer_answer(response)))
            }
            Request::WhoAreYou | Request::ClusterExists(_) | Request::HaveYouTakenPart if peer.node().is_none() => {
                Err(refused(format!("{peer} is not a node")))
            }
            Request::WhoAreYou => self.introduce().await.map(Answer::IAm),
            Request::ClusterExists(members) => self.handle_announcement(members, peer).await,
            Request::HaveYouTakenPart => Ok(Answer::TakenPart(self.has_taken_part())),
            Request::Snapshot(_) => Err(invalid("expected a request, got a snapshot".to_owned())),
        }
    }

    /// Converts a received vote request into openraft's type.
    ///
    /// Openraft normally refuses to vote for a while after each heartbeat of the leader. This lifts that rule if the
    /// request is part of a transfer of leadership. That is safe, because a Pando leader never relies on the rule: it
    /// confirms every read and lease renewal with a majority.
    async fn vote_request(&self, ballot: Ballot) -> io::Result<VoteRequest<Types>> {
        let mut request = VoteRequest::from(ballot);
        if ballot.transfer {
            let followed = self
                .raft
                .with_raft_state(|state| *state.vote_ref())
                .await
                .map_err(io::Error::other)?;
            request.leadership_transfer_from = Some(followed);
        }
        Ok(request)
    }

    /// Passes a transfer of leadership to openraft.
    ///
    /// The request names the old leader's last entry, and openraft drops the transfer unless that entry reaches this
    /// node's disk within an election timeout. To survive a slow disk, this removes the entry from the request if it is
    /// already in memory. That is safe, because the successor syncs its vote before it leads, which also syncs the
    /// entry.
    async fn handle_transfer(
        &self,
        request: TransferLeaderRequest<Types>,
    ) -> io::Result<TransferLeaderResponse<Types>> {
        let last = self
            .raft
            .with_raft_state(|state| state.log_ids.last().copied())
            .await
            .map_err(io::Error::other)?;
        let missing = request.last_log_id().copied().filter(|needed| Some(*needed) > last);
        let request = TransferLeaderRequest::new(*request.from_leader(), *request.to_node_id(), missing);
        self.raft
            .handle_transfer_leader(request)
            .await
            .map_err(io::Error::other)
    }

    async fn introduce(&self) -> io::Result<Introduction> {
        let initialised = self.raft.is_initialized().await.map_err(io::Error::other)?;
        Ok(Introduction {
            name: self.own.clone(),
            raft_id: *self.raft.node_id(),
            initialised,
            rules: self.rules,
        })
    }

    fn has_taken_part(&self) -> bool {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let committed = metrics.committed_membership_config.membership();
        committed.get_node(self.raft.node_id()).is_some()
    }

    /// Handles a leader's announcement that the cluster exists, so that this node does not create a second one. A node
    /// without a log also adopts the announced list of voters. Other nodes ignore the list, because they get it from a
    /// leader that they can verify. Once a node has a list, only its members can replace it.
    async fn handle_announcement(&self, members: Members, peer: &PeerName) -> io::Result<Answer> {
        self.evidence.note();
        let is_first_list = !self.directory.watch().borrow().is_announced;
        let is_trusted = is_first_list || self.directory.has_member(&peer.name);
        if is_trusted && !self.raft.is_initialized().await.map_err(io::Error::other)? {
            self.directory.learn(members);
        }
        Ok(Answer::Noted)
    }

    async fn receive_snapshot(
        &self,
        to: Option<RaftId>,
        header: SnapshotHeader,
        peer: &PeerName,
        reader: &mut FrameReader,
        writer: &mut FrameWriter,
    ) -> io::Result<()> {
        let report = match self.store_and_install_snapshot(to, header, peer, reader, writer).await {
            Ok(vote) => SnapshotProgress::Installed(vote.into()),
            Err(error) => {
                // Log the failure here as well as on the leader. This node's disk may be full, and then its operator
                // must act.
                let why = format!("{:#}", anyhow::Error::new(error));
                tracing::warn!(%peer, why, "the leader's snapshot cannot be installed; the leader will send it again");
                SnapshotProgress::Failed(why)
            }
        };
        in_time(writer.send(&report)).await??;
        finish(writer).await;
        Ok(())
    }

    #[expect(clippy::disallowed_methods, reason = "on the disk threads")]
    async fn store_and_install_snapshot(
        &self,
        to: Option<RaftId>,
        header: SnapshotHeader,
        peer: &PeerName,
        reader: &mut FrameReader,
        writer: &mut FrameWriter,
    ) -> io::Result<Vote> {
        self.check(peer, header.vote.leader.node, to)?;
        let (vote, meta) = header.into_parts().map_err(|error| invalid(error.to_string()))?;
        self.log.ensure_agrees(&vote, meta.last_log_id)?;
        let snapshots = self.snapshots.clone();
        let mut receiver = DiskThreads::Bulk
            .run(move || snapshots.receive())
            .await
            .map_err(io::Error::other)?;
        loop {
            reader.limit_silence(Some(STEP));
            let Chunk { bytes, last } = reader.expect::<Chunk>().await?;
            if last {
                break;
            }
            let pushed = DiskThreads::Bulk
                .run(move || receiver.push(&bytes).map(|()| receiver))
                .await;
            receiver = pushed.map_err(io::Error::other)?;
            in_time(writer.send(&SnapshotProgress::Taken)).await??;
        }
        let install = async {
            let snapshot = DiskThreads::Bulk
                .run(|| receiver.finish())
                .await
                .map_err(io::Error::other)?;
            self.raft
                .install_full_snapshot(vote, Snapshot { meta, snapshot })
                .await
                .map_err(io::Error::other)
        };
        let mut install = std::pin::pin!(install);
        // Checking and installing a large snapshot take long. Regular reports keep the sender from giving up.
        let mut reports = interval(REPORT_EVERY);
        loop {
            tokio::select! {
                biased;
                installed = &mut install => return Ok(installed?.vote),
                _ = reports.tick() => in_time(writer.send(&SnapshotProgress::Installing)).await??,
            }
        }
    }

    /// Checks that `peer` may act as the voter `claimed`, and that the request is for this voter.
    fn check(&self, peer: &PeerName, claimed: RaftId, to: Option<RaftId>) -> io::Result<()> {
        let own = *self.raft.node_id();
        if to != Some(own) {
            if to.is_some() && peer.node().is_some() {
                self.evidence.note();
            }
            let other = to.map_or("nobody".to_owned(), |to| format!("Raft id {to}"));
            return Err(refused(format!(
                "this is Raft id {own}, and the message is for {other}"
            )));
        }
        let metrics = self.raft.server_metrics();
        let membership = metrics.borrow_watched().membership_config.clone();
        check_sender(peer, claimed, membership.membership(), &self.directory).map_err(refused)
    }
}

/// Whether this voter follows the leader with this `vote`, and its log reaches at least the entry `previous`. That
/// entry need not be on disk yet.
fn follows(state: &RaftState<Types>, vote: Vote, previous: Option<LogId>) -> bool {
    *state.vote_ref() == vote && state.log_ids.last() >= previous.as_ref()
}

/// Checks that the sender of a Raft request may use the Raft id `claimed`. `peer` is the name in its certificate.
fn check_sender(
    peer: &PeerName,
    claimed: RaftId,
    membership: &Membership,
    directory: &Directory,
) -> Result<(), String> {
    let Some(name) = peer.node() else {
        return Err(format!("{peer} is not a node"));
    };
    match membership.get_node(&claimed) {
        Some(member) if member.name.as_ref() == Some(name) => Ok(()),
        Some(member) => {
            let known = member.name.as_ref().map_or("nobody", NodeName::as_str);
            Err(format!("{peer} claims the Raft id {claimed}, which belongs to {known}"))
        }
        None if directory.has_member(name) || membership.nodes().any(|(_, node)| node.name.as_ref() == Some(name)) => {
            Ok(())
        }
        None => Err(format!("{peer} is not a voter of this cluster")),
    }
}

/// Finishes a stream, and keeps it open until the peer has received the last answer or the time limit has passed.
async fn finish(writer: &mut FrameWriter) {
    writer.finish();
    _ = in_time(writer.stopped()).await;
}

async fn in_time<T>(work: impl Future<Output = T>) -> io::Result<T> {
    timeout(STEP, work)
        .await
        .map_err(|_| io::Error::new(io::ErrorKind::TimedOut, format!("no step within {STEP:?}")))
}

fn refused(why: String) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, why)
}

fn invalid(why: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

/// The time limit for each read or write within a Raft request that has already begun, such as one chunk of a snapshot.
const STEP: Duration = Duration::from_secs(10);
/// How often a follower reports to the leader that it is still installing a snapshot, so that the leader keeps waiting.
const REPORT_EVERY: Duration = Duration::from_secs(1);
/// The largest entry that is decoded on Raft's thread, in bytes. A larger one would delay heartbeats, so another thread
/// decodes it.
const READ_IN_PLACE: usize = 32 << 10;
/// The most bytes of entries in one append. A follower holds them in memory at once.
const APPEND: usize = 64 << 20;

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use pando_client::identity::Role;

    use super::super::types::Voter;
    use super::*;

    fn peer(name: &str, role: Role) -> PeerName {
        PeerName {
            name: name.parse().unwrap(),
            role,
            cluster: "grove".to_owned(),
        }
    }

    fn directory(names: &[&str]) -> Directory {
        Directory::new(
            names
                .iter()
                .map(|name| (name.parse().unwrap(), format!("{name}:7070")))
                .collect(),
        )
    }

    #[test]
    fn the_raft_id_of_a_sender_must_match_its_certificate() {
        let voter = |name: &str| Voter {
            name: name.parse().ok(),
            address: format!("{name}:7070"),
        };
        let nodes: BTreeMap<RaftId, Voter> = [(1, voter("n1")), (2, voter("n2"))].into();
        let membership = Membership::new(vec![BTreeSet::from([1, 2])], nodes).unwrap();
        let configured = directory(&["n1", "n2", "n3"]);
        let may = |name, role, id| check_sender(&peer(name, role), id, &membership, &configured).is_ok();
        assert!(may("n1", Role::Node, 1));
        assert!(!may("n2", Role::Node, 1), "another's id");
        assert!(!may("n1", Role::Admin, 1), "not a node");
        assert!(may("n2", Role::Node, 77), "a voter with a new id");
        assert!(may("n3", Role::Node, 78), "a configured voter before it is a member");
        assert!(!may("a1", Role::Node, 79), "an agent");
    }

    #[test]
    fn before_initialisation_only_configured_voters_are_accepted() {
        let configured = directory(&["n1"]);
        let none = Membership::default();
        assert!(check_sender(&peer("n1", Role::Node), 5, &none, &configured).is_ok());
        assert!(check_sender(&peer("n2", Role::Node), 5, &none, &configured).is_err());
    }
}
