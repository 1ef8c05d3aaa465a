//! Transfers leadership if this leader cannot commit or has a full disk, and another voter could commit.
//!
//! Heartbeats need no disk, so Raft keeps a leader that reaches a majority, even if a part of that majority cannot
//! write. For example, the leader's own disk hangs, and its link to one of two followers breaks.

use std::io;
use std::time::Duration;

use futures_util::future::join_all;
use pando_node_host::disk::Disk;
use pando_node_host::peer::{PeerAnswer, PeerCall};
use pando_node_host::transport::{Lane, Peers, detour};
use pando_protocol::ids::NodeName;
use pando_protocol::message::Channel;
use pando_protocol::view::{MemberRole, MemberRow};
use tokio::time::timeout;

use crate::control::{Control, Urgency};
use crate::troubles::{TroubleKind, Troubles};

const CHECK_EVERY: Duration = Duration::from_millis(500);
/// A voter that does not say within this time that it can write counts as broken.
const ANSWER_LIMIT: Duration = Duration::from_secs(1);

/// Runs on each voter, and never returns.
pub async fn watch(control: Control, disk: Disk, peers: Peers, troubles: Troubles) {
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        let is_full = disk.is_full();
        if !control.leads()
            || control.has_missed_election(&troubles.detours)
            || !(is_full || troubles.has_found(TroubleKind::LogStalled))
        {
            continue;
        }
        if let Some(successor) = Box::pin(successor(&control, &disk, &peers)).await {
            let why = if is_full {
                "its disk is full"
            } else {
                "only the other voters can commit"
            };
            tracing::warn!(%successor, "this node hands over leadership, because {why}");
            // A node whose disk hangs never learns the result. If it still leads, the next check tries again.
            _ = control.transfer(Some(successor), Urgency::of(&troubles)).await;
        }
    }
}

/// Finds a voter that reaches a majority which can write. A failed election would cost all leases, so each voter is
/// asked. Unless this disk is full, a new leader helps only if it reaches a working voter that this one does not.
async fn successor(control: &Control, disk: &Disk, peers: &Peers) -> Option<NodeName> {
    let mut others = control.members().await;
    others.retain(|member| member.role == MemberRole::Voter && member.name != control.own);
    if !disk.is_full() && others.iter().all(is_reached) {
        return None;
    }
    others.sort_by_key(|voter| voter.lag);
    let candidates = Vec::from_iter(others.iter().filter(|voter| is_reached(voter) && voter.lag.is_some()));
    let mut surveys = Vec::new();
    for candidate in &candidates {
        surveys.push(working_voters(peers, candidate, &others));
    }
    let (has_own_vote, surveys) = tokio::join!(disk.can_write(), join_all(surveys));
    for (candidate, working) in candidates.into_iter().zip(surveys) {
        let has_majority = (working.len() + usize::from(has_own_vote)) * 2 > others.len() + 1;
        if has_majority && working.contains(&candidate) && (disk.is_full() || !working.into_iter().all(is_reached)) {
            return Some(candidate.name.clone());
        }
    }
    None
}

fn is_reached(voter: &MemberRow) -> bool {
    voter.answers == Some(true)
}

/// The voters that `candidate` reaches, and that can write.
async fn working_voters<'v>(peers: &Peers, candidate: &MemberRow, voters: &'v [MemberRow]) -> Vec<&'v MemberRow> {
    let mut questions = Vec::new();
    for voter in voters {
        questions.push(timeout(ANSWER_LIMIT, can_write(peers, candidate, &voter.name)));
    }
    let answers = join_all(questions).await;
    voters
        .iter()
        .zip(answers)
        .filter(|(_, answer)| matches!(answer, Ok(Ok(true))))
        .map(|(voter, _)| voter)
        .collect()
}

/// Asks `voter` through `via`, which may be that voter itself.
async fn can_write(peers: &Peers, via: &MemberRow, voter: &NodeName) -> io::Result<bool> {
    let (mut writer, mut reader) = match via.name == *voter {
        true => {
            peers
                .open(Lane::Session, Channel::Peer, voter, &via.address, ANSWER_LIMIT)
                .await?
        }
        false => detour::open(peers, (&via.name, &via.address), voter, Channel::Peer, ANSWER_LIMIT).await?,
    };
    writer.send(&PeerCall::CanWrite).await?;
    writer.finish();
    let answer: PeerAnswer = reader.expect_answer().await?;
    Ok(answer == PeerAnswer::CanWrite(true))
}
