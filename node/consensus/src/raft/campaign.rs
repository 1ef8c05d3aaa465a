//! Elects a new leader within milliseconds if the leader's process dies, without waiting for an election timeout.
//!
//! Each follower holds a connection to the leader just to see that it lives. If that connection closes and cannot be
//! opened again, the leader's process is gone. The followers then campaign one after another, in the order of their
//! names, until one wins. Openraft normally refuses votes for a while after the last heartbeat. The candidate avoids
//! that wait by presenting its campaign as a transfer of leadership. If nobody wins, it campaigns again in the usual
//! way.
//!
//! Such a campaign would depose a healthy leader too, so a leader that is merely silent is left to the election
//! timeouts. This module only elects a leader. It does not conclude that the dead node's children have ended.

use std::time::Duration;

use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use openraft::raft::TransferLeaderRequest;
use pando_node_host::transport::{Credentials, liveness};
use pando_protocol::ids::NodeName;
use tracing::{info, warn};

use super::Raft;
use super::types::{RaftId, Types, Vote};
use super::votes::Election;

/// Campaigns for leadership whenever the current leader's process dies, and runs until Raft ends. The followers
/// campaign one after another. `election` is the longest election timeout, and the gap between two followers grows with
/// it.
pub async fn watch_leader(raft: Raft, credentials: Credentials, election: Duration, under_way: Election) {
    let own = *raft.node_id();
    let mut metrics = raft.server_metrics();
    loop {
        let followed = Followed::from_metrics(&metrics.borrow_watched(), own);
        let closed = tokio::select! {
            biased;
            is_running = changed(&mut metrics, own, followed.as_ref()) => if is_running { continue } else { return },
            closed = closed(&credentials, followed.as_ref()) => closed,
        };
        info!(leader = %closed.name, "the leader's process is gone");
        tokio::time::sleep(campaign_delay(closed.rank, election)).await;
        let still = Followed::from_metrics(&metrics.borrow_watched(), own);
        if still.is_some_and(|still| still.vote == closed.vote) {
            take_over(&raft, closed, own).await;
            campaign_again(&raft, election, &under_way).await;
        }
    }
}

/// The leader that this voter follows.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Followed {
    vote: Vote,
    name: NodeName,
    address: String,
    /// This voter's position among the voters other than the leader, sorted by name.
    rank: u32,
}

impl Followed {
    /// Returns `None` if there is no leader, if this node leads, or if it is not a voter.
    fn from_metrics(metrics: &RaftServerMetrics<Types>, own: RaftId) -> Option<Self> {
        let leader = metrics.current_leader.filter(|leader| *leader != own)?;
        let membership = metrics.membership_config.membership();
        let mut remaining: Vec<_> = membership
            .voter_ids()
            .filter(|id| *id != leader)
            .map(|id| (membership.get_node(&id).and_then(|voter| voter.name.clone()), id))
            .collect();
        remaining.sort_unstable();
        let rank = remaining.iter().position(|(_, id)| *id == own)?;
        let voter = membership.get_node(&leader)?;
        Some(Self {
            vote: metrics.vote,
            name: voter.name.clone()?,
            address: voter.address.clone(),
            rank: u32::try_from(rank).unwrap_or(u32::MAX),
        })
    }
}

/// Waits until the leader that this voter follows differs from `followed`, and returns true. Returns false if Raft ends
/// first.
async fn changed(
    metrics: &mut WatchReceiverOf<Types, RaftServerMetrics<Types>>,
    own: RaftId,
    followed: Option<&Followed>,
) -> bool {
    loop {
        if metrics.changed().await.is_err() {
            return false;
        }
        if Followed::from_metrics(&metrics.borrow_watched(), own).as_ref() != followed {
            return true;
        }
    }
}

/// Waits until the process of the followed leader has died, and returns that leader. Without a leader, it waits
/// forever.
async fn closed<'f>(credentials: &Credentials, followed: Option<&'f Followed>) -> &'f Followed {
    let Some(followed) = followed else {
        return std::future::pending().await;
    };
    liveness::hold(credentials, &followed.name, &followed.address).await;
    followed
}

async fn take_over(raft: &Raft, closed: &Followed, own: RaftId) {
    info!(leader = %closed.name, "taking over");
    match raft
        .handle_transfer_leader(TransferLeaderRequest::new(closed.vote, own, None))
        .await
    {
        Ok(Ok(())) => {}
        Ok(Err(error)) => info!(%error, "another node took over"),
        Err(error) => warn!(%error, "Raft has stopped"),
    }
}

/// Campaigns up to two more times if this voter's first campaign has produced no leader.
///
/// An election can fail like this: voter A campaigns first, and loses because it lacks the dead leader's last entry.
/// Voter B campaigns next in the same term, and loses because A has already voted for itself. The retries begin with a
/// pre-vote, so they cannot depose a leader that was elected meanwhile.
async fn campaign_again(raft: &Raft, election: Duration, under_way: &Election) {
    for _ in 0..2 {
        // The voters campaign one after another at fixed intervals. Wait half an interval, so that this retry does not
        // collide with another voter's campaign.
        tokio::time::sleep(spacing(election) / 2).await;
        under_way.settled().await;
        if raft.server_metrics().borrow_watched().current_leader.is_some() || raft.trigger().elect(true).await.is_err()
        {
            return;
        }
    }
}

/// How long a voter waits after the leader's death before it campaigns. `rank` is its position among the remaining
/// voters. The first one hardly waits, and each later one leaves its predecessor time to win.
fn campaign_delay(rank: u32, election: Duration) -> Duration {
    FIRST + spacing(election).saturating_mul(rank)
}

fn spacing(election: Duration) -> Duration {
    SPACING.max(election / 12)
}

/// How long the first candidate waits after the leader's process has died. It gives the kernel time to close the
/// remaining sockets of that process.
const FIRST: Duration = Duration::from_millis(1);
/// The shortest time between the campaigns of two voters after the leader has died. It is enough for an election in a
/// LAN, including its fsyncs.
const SPACING: Duration = Duration::from_millis(30);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_candidate_delays_its_campaign_according_to_its_rank() {
        let lan = [0, 1, 2].map(|rank| campaign_delay(rank, Duration::from_millis(300)).as_millis());
        assert_eq!(lan, [1, 31, 61]);
        assert_eq!(campaign_delay(1, Duration::from_secs(3)).as_millis(), 251);
    }
}
