//! Runs the leader's task that changes the members of the Raft group.
//! It carries out the requests of operators, and replaces voters that have lost their data.
//!
//! ```text
//!   add ──► contact the node ──► learner ──► catches up          promote ──► one change: voter
//!   remove ──► transfer leadership if necessary ──► voter becomes a learner, and learns that ──► removed
//!   every half second: finish a change that is half done, and ask each silent member for its Raft id
//!     same id, new address ──► one change: store the address that it advertises
//!     new id, empty log ──► add it as a learner ──► one change: the new id votes, the old one is removed
//! ```
//!
//! The task makes one change at a time. Each change takes effect only if the membership is still the one on which it
//! was decided. Every step leaves a working membership, so the leader may die after any of them, and a request may be
//! repeated.
//!
//! The pure functions in `decisions` choose each step.

mod decisions;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::{ClientWriteResponse, Precondition};
use pando_node_host::transport::Peers;
use pando_protocol::ids::NodeName;
use pando_protocol::message::MemberChange;
use pando_protocol::view::MemberRow;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tracing::{info, warn};

use self::decisions::{MembershipView, Step, VoterReplacement, next_step, replacement};
use super::bootstrap::Configured;
use super::introductions::{identify, introduce, introduce_new_member, send_request};
use super::types::{LogId, RaftId, Types, Voter};
use super::wire::{Introduction, Request};
use super::{Raft, questions};
use crate::control::{ChangeRequest, NotChanged, Published, Urgency, WriteGate, members_of};
use crate::storage::format::StoredMembership;

/// The task that adds, promotes and removes Raft members. It runs on every voter, but acts only on the leader.
pub struct MembershipTask {
    /// The Raft instance.
    pub raft: Raft,
    /// Sends requests to other nodes.
    pub peers: Peers,
    /// The voters in this node's configuration. If one of them is not a Raft member, the leader notifies it that the
    /// cluster exists, so that it does not create a second one.
    pub configured: Configured,
    /// The length of a lease plus its safety margin. A voter that has lost its data is replaced only after this time,
    /// when the lease of its old session has certainly ended.
    pub session_is_over: Duration,
    /// The replicated state. This task reads the sessions of the nodes from it, and the version of the state machine's
    /// rules that a new member must know.
    pub published: watch::Receiver<Published>,
    /// The requests of operators.
    pub changes: mpsc::Receiver<ChangeRequest>,
    /// Pauses new log entries while a leader that is removed transfers leadership.
    pub write_gate: WriteGate,
}

/// For each Raft member and the new address that it advertises, the time of the last failed attempt to store that
/// address.
type TriedMoves = BTreeMap<(RaftId, String), Instant>;
type Written = Result<ClientWriteResponse<Types>, RaftError<Types, ClientWriteError<Types>>>;

impl MembershipTask {
    /// Runs until the channel of requests closes.
    pub async fn run(mut self) {
        let mut next_check = Instant::now();
        let mut first_seen = BTreeMap::new();
        let mut moves = TriedMoves::new();
        loop {
            let request = tokio::select! {
                biased;
                request = self.changes.recv() => match request {
                    Some(request) => request,
                    None => return,
                },
                () = tokio::time::sleep_until(next_check) => {
                    next_check = Instant::now() + CHECK_EVERY;
                    self.repair(&mut first_seen, &mut moves).await;
                    continue;
                }
            };
            let ChangeRequest { change, mut reply } = request;
            let changed = tokio::select! {
                biased;
                // Nobody waits for the answer any more, so stop here. If the membership change is half done, the next
                // periodic `repair` finishes it.
                () = reply.closed() => continue,
                changed = self.change(&change) => changed,
            };
            _ = reply.send(changed);
        }
    }

    /// The current members, or `None` if this node does not lead.
    fn membership_view(&self) -> Option<MembershipView> {
        let members = questions::members(&self.raft);
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let entry = *metrics.membership_config.log_id();
        let leads = metrics.state.is_leader() && metrics.current_leader == Some(metrics.id);
        let rules = self.published.borrow().cluster.head.rules;
        let known = BTreeMap::new();
        leads.then(|| MembershipView {
            members,
            leader: metrics.id,
            entry,
            rules,
            known,
        })
    }

    async fn change(&self, change: &MemberChange) -> Result<bool, NotChanged> {
        let deadline = Instant::now() + RETRY_FOR;
        let mut changed = false;
        loop {
            self.finish().await;
            let mut now = self.membership_view().ok_or(NotChanged::NotLeader)?;
            if !matches!(change, MemberChange::Add { .. }) {
                self.identify_members(&mut now).await;
            }
            let is_late = Instant::now() >= deadline;
            let step = next_step(change, &now);
            let written = match step.clone() {
                Step::Done => return Ok(changed),
                // Report a refusal only after the deadline, and retry until then. Its reason may go away: a node that
                // has just started soon answers, and a learner catches up.
                Step::Refuse(why) if is_late => return Err(NotChanged::Refused(why)),
                Step::Refuse(_) => {
                    tokio::time::sleep(PAUSE).await;
                    continue;
                }
                Step::Drop { hears: true, .. } if !is_late => {
                    tokio::time::sleep(PAUSE).await;
                    continue;
                }
                Step::TransferLeadership => {
                    let moved = questions::transfer(
                        &self.raft,
                        now.leader,
                        None,
                        Urgency::Normal,
                        &self.write_gate,
                        RETRY_FOR,
                    )
                    .await;
                    // Report a failed transfer of leadership only if this node still leads. Otherwise answer
                    // `NotLeader`, so that the request to remove this node is repeated on the next leader.
                    let still_leads = self.raft.metrics().borrow_watched().current_leader == Some(now.leader);
                    return Err(match moved {
                        Err(why) if still_leads => {
                            NotChanged::Refused(format!("it leads, and leadership cannot be moved away from it: {why}"))
                        }
                        Ok(_) | Err(_) => NotChanged::NotLeader,
                    });
                }
                Step::Reach => {
                    let reached = self.reach(change, &now).await;
                    match reached {
                        Ok((id, voter)) => {
                            self.write(ChangeMembers::AddNodes([(id, voter)].into()), true, now.entry)
                                .await
                        }
                        Err(error) => Err(error),
                    }
                }
                Step::Vote { new, instead_of } => self.vote(new, instead_of, now.entry).await,
                Step::Demote(id) => {
                    self.write(ChangeMembers::RemoveVoters([id].into()), true, now.entry)
                        .await
                }
                Step::Drop { id, .. } => {
                    self.write(ChangeMembers::RemoveNodes([id].into()), true, now.entry)
                        .await
                }
            };
            match written {
                Ok(()) => {
                    info!(name = %change.name(), ?step, "the membership is changed");
                    changed = true;
                }
                // Retry a refusal until the deadline. Another membership change may have come in between, or the new
                // node may still be starting.
                Err(NotChanged::Refused(why)) if !is_late => {
                    tracing::debug!(why, "a change of members is tried again");
                    tokio::time::sleep(PAUSE).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Asks every other Raft member directly whether it is up and which version of the state machine's rules it knows,
    /// and records the answers in `now`. Raft's heartbeats are not enough, because a member that died a moment ago
    /// still counts as answering them.
    async fn identify_members(&self, now: &mut MembershipView) {
        let mut asked = Vec::new();
        for (place, member) in now
            .members
            .iter()
            .enumerate()
            .filter(|(_, member)| member.raft_id != now.leader)
        {
            asked.push(async move {
                let introduced = introduce(&self.peers, &member.name, &member.address).await;
                (
                    place,
                    introduced
                        .ok()
                        .filter(|introduced| introduced.raft_id == member.raft_id),
                )
            });
        }
        for (place, introduced) in join_all(asked).await {
            now.members[place].answers = Some(introduced.is_some());
            now.known.extend(introduced.map(|node| (node.raft_id, node.rules)));
        }
    }

    /// Asks a new node for its Raft id, and checks that it may be added.
    async fn reach(&self, change: &MemberChange, now: &MembershipView) -> Result<(RaftId, Voter), NotChanged> {
        let MemberChange::Add { name, address } = change else {
            return Err(NotChanged::Refused(
                "only a node that is being added can be contacted".into(),
            ));
        };
        let introduced = async {
            identify(&self.peers, name, address).await?;
            introduce_new_member(&self.peers, name, address).await
        };
        let introduced = introduced.await.map_err(|error| {
            NotChanged::Refused(format!(
                "it was not reached ({error}): start {name} with --join and --advertise {address}, and check that it \
                 runs"
            ))
        })?;
        let Introduction {
            raft_id,
            initialised,
            rules,
            ..
        } = introduced;
        if initialised {
            return Err(NotChanged::Refused(format!(
                "its data folder holds a log already, of a former membership or another cluster: stop {name}, move log, \
                 snapshot and node.id out of its data folder, start it with --join, and add it again"
            )));
        }
        now.ensure_known(rules).map_err(NotChanged::Refused)?;
        Ok((
            raft_id,
            Voter {
                name: Some(name.clone()),
                address: address.clone(),
            },
        ))
    }

    async fn vote(&self, new: RaftId, instead_of: Option<RaftId>, entry: Option<LogId>) -> Result<(), NotChanged> {
        let vote = ChangeMembers::AddVoterIds([new].into());
        match instead_of {
            None => self.write(vote, true, entry).await,
            // Promote the new Raft id and remove the old one in a single change. The old id belonged to data that is
            // lost, so it is not kept as a learner.
            Some(old) => {
                let both = vec![vote, ChangeMembers::RemoveVoters([old].into())];
                self.write(ChangeMembers::Batch(both), false, entry).await
            }
        }
    }

    /// Writes a membership change, but only if `entry` is still the log entry of the current membership.
    async fn write(
        &self,
        change: ChangeMembers<RaftId, Voter>,
        retain: bool,
        entry: Option<LogId>,
    ) -> Result<(), NotChanged> {
        let same = Precondition::LastMembershipLogId {
            last_membership_log_id: entry,
        };
        let writing = self.raft.change_membership_if(change, retain, [same]);
        let written: Written = super::leadership::while_quorum_answers(&self.raft, WRITE, writing)
            .await
            .map_err(|waited| {
                NotChanged::Unknown(format!("a majority has not stored the change after {waited:.1?}"))
            })?;
        match written {
            Ok(_) => Ok(()),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => Err(NotChanged::NotLeader),
            Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(error))) => {
                Err(NotChanged::Refused(error.to_string()))
            }
            Err(RaftError::APIError(ClientWriteError::PreconditionFailed(error))) => {
                Err(NotChanged::Refused(error.to_string()))
            }
            Err(error) => Err(NotChanged::Unknown(error.to_string())),
        }
    }

    /// Completes a change that has stopped in the joint configuration, whichever leader began it.
    async fn finish(&self) {
        let half_done = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            let effective = &metrics.membership_config;
            let committed = &metrics.committed_membership_config;
            let is_joint = effective.membership().get_joint_config().len() > 1;
            (is_joint && effective.log_id() == committed.log_id()).then_some(*effective.log_id())
        };
        let Some(entry) = half_done else {
            return;
        };
        if self.membership_view().is_none() {
            return;
        }
        // This empty change makes openraft leave the joint configuration. A voter that was being removed stays as a
        // learner, until the request to remove it is repeated.
        match self
            .write(ChangeMembers::AddVoterIds(BTreeSet::new()), true, entry)
            .await
        {
            Ok(()) => info!("finished a change of members that was left half done"),
            Err(error) => tracing::debug!(%error, "a change of members is still half done"),
        }
    }

    /// The periodic check that repairs the Raft membership without an operator. It finishes half-done changes, stores
    /// new addresses, and replaces members that have lost their data. `first_seen` records when each pair of node name
    /// and Raft id first answered.
    async fn repair(&self, first_seen: &mut BTreeMap<(NodeName, RaftId), Instant>, moves: &mut TriedMoves) {
        self.finish().await;
        let Some(mut now) = self.membership_view() else {
            return first_seen.clear();
        };
        self.follow_moves(&now, moves).await;
        let introduced = self.ask_silent(&now).await;
        now.known
            .extend(introduced.iter().map(|(_, actual)| (actual.raft_id, actual.rules)));
        self.announce_cluster(&now, &introduced);
        let before = std::mem::take(first_seen);
        for (name, actual) in introduced {
            let key = (name.clone(), actual.raft_id);
            let since = before.get(&key).copied().unwrap_or_else(Instant::now);
            if !before.contains_key(&key) {
                report(&name, &actual, &now);
            }
            first_seen.insert(key, since);
            // Check whether the voter that lost its data may be replaced yet. The session that it had before the loss
            // must have ended, so the node may hold at most one lease, that of its new session. An old session whose
            // lease has expired does not matter, even if its children still run, because children take no part in Raft.
            let leases = self
                .published
                .borrow()
                .cluster
                .nodes
                .get(&name)
                .map_or(0, |node| node.leases());
            let is_over = since.elapsed() >= self.session_is_over && leases <= 1;
            for step in replacement(&name, &actual, is_over, &now) {
                // Read the id of the newest membership entry again before each step. A membership change succeeds only
                // if it names that entry, and the previous step may have written a new one.
                let Some(entry) = self.membership_view().map(|now| now.entry) else {
                    return;
                };
                match self.replace(&name, &step, entry).await {
                    Ok(()) => info!(%name, ?step, "a member that lost its data is replaced"),
                    Err(error) => {
                        tracing::debug!(%name, ?step, %error, "not yet");
                        break;
                    }
                }
            }
        }
    }

    /// Updates the stored address of each Raft member that advertises a new one and answers there. `tried` holds the
    /// updates that failed a moment ago, which are skipped for now.
    async fn follow_moves(&self, now: &MembershipView, tried: &mut TriedMoves) {
        tried.retain(|_, at| at.elapsed() < MOVE_AGAIN);
        for member in &now.members {
            let Some(address) = self.new_address(member) else {
                continue;
            };
            let key = (member.raft_id, address.clone());
            if tried.contains_key(&key) {
                continue;
            }
            let name = &member.name;
            let old = &member.address;
            match self.move_member(member, &address).await {
                Ok(()) => info!(%name, old, new = address, "the stored address of a member is corrected"),
                Err(error) => {
                    tracing::debug!(%name, old, new = address, %error, "the stored address of a member stays for now");
                    tried.insert(key, Instant::now());
                }
            }
        }
    }

    fn new_address(&self, member: &MemberRow) -> Option<String> {
        self.peers
            .cluster_id_check()
            .advertised(&member.name)
            .filter(|address| *address != member.address)
    }

    async fn move_member(&self, member: &MemberRow, address: &str) -> Result<(), NotChanged> {
        let MemberRow { name, raft_id, .. } = member;
        if !identify(&self.peers, name, address)
            .await
            .is_ok_and(|introduced| introduced.raft_id == *raft_id)
        {
            return Err(NotChanged::Refused(format!("it does not answer at {address}")));
        }
        // Refuse the new address if the node also still runs at the old one, as happens if its data folder was copied.
        // A node advertises its address in each handshake. So if the original answers here, it advertises the old
        // address again, and `new_address` returns `None`.
        if identify(&self.peers, name, &member.address).await.is_ok() && self.new_address(member).is_none() {
            return Err(NotChanged::Refused(
                "another process with its name runs at the stored address".into(),
            ));
        }
        let is_member = |now: &MembershipView| now.members.iter().any(|member| member.raft_id == *raft_id);
        let entry = self
            .membership_view()
            .filter(is_member)
            .ok_or(NotChanged::NotLeader)?
            .entry;
        let voter = Voter {
            name: Some(name.clone()),
            address: address.to_owned(),
        };
        self.write(ChangeMembers::SetNodes([(*raft_id, voter)].into()), true, entry)
            .await
    }

    async fn replace(&self, name: &NodeName, step: &VoterReplacement, entry: Option<LogId>) -> Result<(), NotChanged> {
        match step.clone() {
            VoterReplacement::Drop(id) => self.write(ChangeMembers::RemoveNodes([id].into()), true, entry).await,
            VoterReplacement::Learn { id, address } => {
                let voter = Voter {
                    name: Some(name.clone()),
                    address,
                };
                self.write(ChangeMembers::AddNodes([(id, voter)].into()), true, entry)
                    .await
            }
            VoterReplacement::Vote { new, instead_of } => self.vote(new, Some(instead_of), entry).await,
        }
    }

    /// Asks the Raft members that may have lost their data for their current Raft id. These are the members that do not
    /// answer heartbeats, and those whose name occurs twice in the membership.
    async fn ask_silent(&self, now: &MembershipView) -> Vec<(NodeName, Introduction)> {
        let is_twice = |name: &NodeName| now.members.iter().filter(|member| member.name == *name).count() > 1;
        let silent = now
            .members
            .iter()
            .filter(|m| m.answers != Some(true) || is_twice(&m.name));
        let places: BTreeMap<_, _> = silent
            .map(|member| (member.name.clone(), member.address.clone()))
            .collect();
        let mut asked = Vec::new();
        for (name, address) in places {
            asked.push(async move {
                let introduced = introduce_new_member(&self.peers, &name, &address).await.ok()?;
                Some((name, introduced))
            });
        }
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// Sends the current list of Raft members to the nodes that might otherwise create a second cluster from an
    /// outdated configuration. These are the configured voters that are not members, and the members that have lost
    /// their data.
    fn announce_cluster(&self, now: &MembershipView, introduced: &[(NodeName, Introduction)]) {
        let Some(members) = members_of(&StoredMembership::clone(
            self.raft
                .server_metrics()
                .borrow_watched()
                .committed_membership_config
                .as_ref(),
        )) else {
            return;
        };
        let address = |name: &NodeName| now.members.iter().find(|m| m.name == *name).map(|m| m.address.clone());
        let outside = self.configured.iter().filter(|(name, _)| address(name).is_none());
        let empty = introduced.iter().filter(|(_, actual)| !actual.initialised);
        let outside = outside.map(|(name, address)| (name.clone(), address.clone()));
        for (name, address) in outside.chain(empty.filter_map(|(name, _)| Some((name.clone(), address(name)?)))) {
            let peers = self.peers.clone();
            let exists = Request::ClusterExists(members.clone());
            drop(tokio::spawn(async move {
                _ = send_request(&peers, &name, &address, exists).await;
            }));
        }
    }
}

fn report(name: &NodeName, actual: &Introduction, now: &MembershipView) {
    if now.members.iter().any(|member| member.raft_id == actual.raft_id) {
        return;
    }
    let Introduction {
        raft_id,
        initialised,
        rules,
        ..
    } = actual;
    if let Err(why) = now.ensure_known(*rules) {
        warn!(%name, raft_id, why, "a member answers under another Raft id, and is not replaced");
    } else if *initialised {
        warn!(%name, raft_id, "a member answers with data from another membership and is kept out; stop it, move log, \
             snapshot and node.id out of its data folder, and start it again");
    } else {
        warn!(%name, raft_id, "a member has lost its data and comes back under another Raft id: it will be replaced");
    }
}

/// The time between two periodic checks.
const CHECK_EVERY: Duration = Duration::from_millis(500);
/// How long the leader retries a membership change that cannot be made yet. The last attempt may add one request to a
/// node and one write to the log. Even then, the answer comes within the 4 s that the API waits for the leader.
const RETRY_FOR: Duration = Duration::from_millis(1_500);
/// The pause after a failed attempt to reach a Raft member at its new address. The pause is needed because each failed
/// attempt delays other membership changes by up to a second.
const MOVE_AGAIN: Duration = Duration::from_secs(5);
/// The pause between two attempts at a membership change that an operator has requested.
const PAUSE: Duration = Duration::from_millis(50);
/// The leader stops waiting for a membership change to be committed if no majority has answered for this long.
const WRITE: Duration = Duration::from_millis(1_200);

#[cfg(test)]
mod tests;
