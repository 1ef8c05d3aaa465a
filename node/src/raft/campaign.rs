//! The closed-leader signal: a leader whose process died is replaced in milliseconds, whatever the election time-outs are.
//!
//! ```text
//!   another voter leads ──► hold a liveness connection to it ──closed for good──► wait by rank ──► still the same leader?
//!                                                                                  ──► take over: void its lease, campaign
//!                                                                                  ──► nobody won? ask again, as any voter may
//! ```
//!
//! A take-over deposes a healthy leader too, so it follows only a close that could not be undone; a leader that is merely
//! silent is left to the time-outs. That the process is gone says nothing about its children.

use std::time::Duration;

use openraft::Raft;
use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use openraft::raft::TransferLeaderRequest;
use openraft::storage::RaftStateMachine;
use pando_protocol::ids::NodeName;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::types::{RaftId, Types, Vote};
use super::votes::Election;
use crate::transport::Credentials;
use crate::transport::liveness::Held;

/// What tells that the process of another node is gone: connections that are held, or a test that plays them.
pub trait Liveness: Send + Sync + 'static {
    /// A connection that is held. Drop it to let go.
    type Held: Send;
    /// Connects to the node `name` at `address` (`host:port`), and tries until that works.
    fn hold(&self, name: &NodeName, address: &str) -> impl Future<Output = Self::Held> + Send;
    /// Returns when that node's process is gone for good; never for one that is merely silent.
    fn gone(held: Self::Held) -> impl Future<Output = ()> + Send;
}

impl Liveness for Credentials {
    type Held = Held;
    async fn hold(&self, name: &NodeName, address: &str) -> Held {
        Held::make(self, name, address).await
    }
    async fn gone(held: Held) {
        held.gone().await;
    }
}

/// Watches whoever leads, until `stop` or the end of Raft. `election` is the longest election timeout: it spaces candidates
/// further apart where the network is slower. `held` shows the leader to which a connection is held now, for whoever reports on this node.
pub async fn watch_leader<L: Liveness, SM: RaftStateMachine<Types>>(
    raft: Raft<Types, SM>,
    liveness: L,
    election: Duration,
    under_way: Election,
    held: watch::Sender<Option<NodeName>>,
    stop: CancellationToken,
) {
    let own = *raft.node_id();
    let mut metrics = raft.server_metrics();
    loop {
        let followed = Followed::from_metrics(&metrics.borrow_watched(), own);
        held.send_replace(None);
        let closed = tokio::select! {
            biased;
            () = stop.cancelled() => return,
            is_running = changed(&mut metrics, own, followed.as_ref()) => if is_running { continue } else { return },
            closed = closed(&liveness, followed.as_ref(), &held) => closed,
        };
        held.send_replace(None);
        info!(leader = %closed.name, "the leader's process is gone");
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = tokio::time::sleep(turn(closed.rank, election)) => {}
        }
        let still = Followed::from_metrics(&metrics.borrow_watched(), own);
        if still.is_some_and(|still| still.vote == closed.vote) {
            take_over(&raft, closed, own).await;
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                () = insist(&raft, election, &under_way) => {}
            }
        }
    }
}

/// The leader that this voter follows.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Followed {
    vote: Vote,
    name: NodeName,
    address: String,
    /// This voter's place among those that remain without the leader, by name.
    rank: u32,
}

impl Followed {
    /// `None` where nobody leads, this voter does, or this one has no vote.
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

/// Returns when somebody else is followed: `true`; or when Raft has ended: `false`.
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

async fn closed<'f, L: Liveness>(
    liveness: &L,
    followed: Option<&'f Followed>,
    held: &watch::Sender<Option<NodeName>>,
) -> &'f Followed {
    let Some(followed) = followed else { return std::future::pending().await };
    let connection = liveness.hold(&followed.name, &followed.address).await;
    held.send_replace(Some(followed.name.clone()));
    L::gone(connection).await;
    followed
}

async fn take_over<SM: RaftStateMachine<Types>>(raft: &Raft<Types, SM>, closed: &Followed, own: RaftId) {
    info!(leader = %closed.name, "taking over");
    match raft.handle_transfer_leader(TransferLeaderRequest::new(closed.vote, own, None)).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => info!(%error, "another node took over"),
        Err(error) => warn!(%error, "Raft has stopped"),
    }
}

/// Campaigns again, twice at most, while nobody leads. The first candidate may lack the dead leader's last entry: it loses, and
/// has spent the vote that the next one needs in this term. Asking first (pre-vote) deposes nobody who was elected meanwhile.
async fn insist<SM: RaftStateMachine<Types>>(raft: &Raft<Types, SM>, election: Duration, under_way: &Election) {
    for _ in 0..2 {
        // Between the turns of the others.
        tokio::time::sleep(spacing(election) / 2).await;
        under_way.settled().await;
        if raft.server_metrics().borrow_watched().current_leader.is_some() || raft.trigger().elect(true).await.is_err()
        {
            return;
        }
    }
}

/// How long a voter waits before it campaigns: the first hardly, each further one long enough for the one before to win.
fn turn(rank: u32, election: Duration) -> Duration {
    FIRST + spacing(election).saturating_mul(rank)
}

fn spacing(election: Duration) -> Duration {
    SPACING.max(election / 12)
}

/// Lets the kernel finish the dead process: its sockets close one after the other.
const FIRST: Duration = Duration::from_millis(1);
/// An election on a LAN, with its fsyncs.
const SPACING: Duration = Duration::from_millis(30);

#[cfg(test)]
mod tests {
    use openraft::raft::AppendEntriesRequest;

    use super::super::group::{LIMIT, TestGroup, Timing};
    use super::super::memory;
    use super::super::types::{Entry, LogId, Payload};
    use super::*;

    #[test]
    fn candidates_are_spaced_by_rank() {
        let lan = [0, 1, 2].map(|rank| turn(rank, Duration::from_millis(300)).as_millis());
        assert_eq!(lan, [1, 31, 61]);
        assert_eq!(turn(1, Duration::from_secs(3)).as_millis(), 251);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_leader_whose_process_died_is_replaced_long_before_the_time_outs() {
        // Time-outs so long that no election can come of them within the test's limit.
        let mut group = TestGroup::start(3, Timing { heartbeat: 2_000, election: (30_000, 31_000) }).await;
        let first = group.leader().await;
        let others = group.others(first);
        group.wait_until_held(first).await;
        group.kill(first).await;
        let begun = tokio::time::Instant::now();
        let second = tokio::time::timeout(LIMIT, group.leader()).await.expect("nobody took over");
        assert!(others.contains(&second));
        assert!(begun.elapsed() < Duration::from_secs(5), "{:?}", begun.elapsed());
        group.write(second).await;
        group.stop().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_candidate_that_lacks_the_last_entry_does_not_hold_up_the_one_that_has_it() {
        let mut group = TestGroup::start(3, Timing { heartbeat: 2_000, election: (30_000, 31_000) }).await;
        let first = group.leader().await;
        group.write(first).await;
        group.wait_until_held(first).await;
        // The first to campaign is the first by name, and its id wins a term that two of them ask for.
        let [lacks, has] = group.others(first)[..] else { panic!("three voters") };
        assert!(group.raft_id(lacks) > group.raft_id(has));
        let metrics = group.raft(has).server_metrics().borrow_watched().clone();
        let last = group.raft(has).data_metrics().borrow_watched().last_log.expect("entries");
        let entries = vec![Entry { log_id: LogId { index: last.index + 1, ..last }, payload: Payload::Blank }];
        let only_there =
            AppendEntriesRequest { vote: metrics.vote, prev_log_id: Some(last), entries, leader_commit: None };
        group.raft(has).append_entries(only_there).await.unwrap();
        group.kill(first).await;
        assert_eq!(tokio::time::timeout(LIMIT, group.leader()).await.expect("nobody took over"), has);
        group.write(has).await;
        group.stop().await;
    }

    /// A leader whose process is gone once the test says so.
    struct Played(CancellationToken);

    impl Liveness for Played {
        type Held = CancellationToken;
        async fn hold(&self, name: &NodeName, _: &str) -> CancellationToken {
            assert_eq!(name.as_str(), "n2");
            self.0.clone()
        }
        async fn gone(held: CancellationToken) {
            held.cancelled().await;
        }
    }

    #[test]
    fn a_voter_campaigns_when_the_leader_is_gone_and_never_while_it_is_only_silent() {
        crate::threads::on_paused_time(async {
            let raft = memory::alone(1).await;
            raft.append_entries(memory::first_word()).await.unwrap();
            let (dies, stop, (held, _)) = (CancellationToken::new(), CancellationToken::new(), watch::channel(None));
            let election = Duration::from_secs(12);
            let watching = tokio::spawn(watch_leader(
                raft.clone(),
                Played(dies.clone()),
                election,
                Election::default(),
                held,
                stop.clone(),
            ));
            let term = || raft.server_metrics().borrow_watched().vote.leader_id.term;
            tokio::time::sleep(Duration::from_secs(600)).await;
            assert_eq!(term(), 1);
            dies.cancel();
            tokio::time::sleep(turn(0, election) * 2).await;
            assert_eq!(term(), 2);
            stop.cancel();
            watching.await.unwrap();
            raft.shutdown().await.unwrap();
        });
    }
}
