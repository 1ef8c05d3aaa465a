//! Transfers leadership if this leader's log keeps stalling, and another voter proves to be much faster.
//!
//! The cause does not matter. It may be a lack of processor time, or a thin link. In a *speed test*, a voter sends some bytes
//! to the others, and measures the time until a majority has them. A successor must beat two times of the leader:
//!
//! - Its real entries. The leader's speed test alone would be unfair, because it shares the link with those entries.
//! - Its own speed test. The entries alone would be unfair, because they include disks and rules, which no election speeds up.
//!
//! The leader's speed test runs on the thread of Raft. A wait behind clients must not count, because they follow the leader.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::FuturesUnordered;
use pando_node_host::disk::Disk;
use pando_node_host::peer::{PeerAnswer, PeerCall, SpeedTest};
use pando_node_host::transport::{Lane, Peers};
use pando_protocol::ids::NodeName;
use pando_protocol::message::Channel;
use pando_protocol::pauses::Pauses;
use pando_protocol::view::{MemberRole, MemberRow};
use tokio::time::{Instant, sleep, timeout};

use crate::control::{Control, EntryCost, Urgency};
use crate::troubles::Troubles;

const CHECK_EVERY: Duration = Duration::from_millis(250);
/// A successor must be this many times as fast.
const ADVANTAGE: u32 = 3;
/// One message of a speed test has at most this size, so that it does not fill a thin link.
const MOST_BYTES: usize = 64 << 10;
/// A voter that needs longer for its speed test is no successor.
const LONGEST_TEST: Duration = Duration::from_secs(1);
/// A leader that needs no longer for its speed test stays, however fast another voter is.
const FAST_ENOUGH: Duration = Duration::from_millis(50);
/// The leader must lose several attempts in a row, because any busy machine loses one now and then.
const OF_LEADER: Effort = Effort { attempts: 3, copies: 1 };
/// A successor sends more, because its idle link would otherwise beat a busy link of the same speed. A shaped link lets
/// its first bytes through at once, and a leader has one more voter to serve.
const OF_SUCCESSOR: Effort = Effort { attempts: 1, copies: 4 };
/// The time for a connection, and for the answer of a disk.
const ANSWER_LIMIT: Duration = Duration::from_secs(1);
/// The work of leading may slow down whoever leads. So after each transfer, a node waits four times as long before its next.
const FIRST_REST: Duration = Duration::from_secs(5);
/// After twice this time without a transfer, the rests begin again with the first.
const LONGEST_REST: Duration = Duration::from_secs(3_600);

/// How often a voter may try its speed test, and how many messages it sends to each other voter in one attempt.
#[derive(Clone, Copy)]
struct Effort {
    attempts: usize,
    copies: usize,
}

/// Runs on each voter, and never returns.
pub async fn watch(control: Control, peers: Peers, troubles: Troubles) {
    let mut rests = Pauses::quadrupling(FIRST_REST, LONGEST_REST);
    let mut last_transfer = Instant::now();
    loop {
        sleep(CHECK_EVERY).await;
        let epoch = control.leader_epoch();
        if epoch.is_none() || control.has_missed_election(&troubles.detours) {
            continue;
        }
        let Some(cost) = control.slow_entries.take_stall() else {
            continue;
        };
        let successor = Box::pin(faster_voter(&control, &peers, cost)).await;
        let Some(successor) = successor.filter(|_| control.leader_epoch() == epoch) else {
            continue;
        };
        tracing::warn!(
            %successor,
            "this node hands over leadership, because its log keeps stalling and another voter is faster: check its CPU time and its link"
        );
        // A slow node may learn the result late. If it still leads after its rest, it tries again.
        if !control.slow_entries.is_stuck() {
            _ = control.transfer(Some(successor.clone()), Urgency::Normal).await;
        }
        if control.slow_entries.is_stuck() && control.leader_epoch() == epoch {
            _ = control.transfer(Some(successor), Urgency::Outpaced).await;
        }
        if last_transfer.elapsed() > LONGEST_REST * 2 {
            rests.reset();
        }
        last_transfer = Instant::now();
        sleep(rests.next_pause()).await;
    }
}

/// Runs the speed test for which the leader has asked this voter. Returns its time if it has passed, and can write.
pub fn answer<'a>(test: &'a SpeedTest, peers: &'a Peers, disk: &'a Disk) -> BoxFuture<'a, Option<Duration>> {
    Box::pin(async move {
        // The voters are those of the speed test, this one and the leader, whose vote must not be needed.
        let voters = test.others.len() + 2;
        let (took, can_write) = tokio::join!(run(test, voters, peers, OF_SUCCESSOR), disk.can_write());
        took.filter(|_| can_write)
    })
}

async fn faster_voter(control: &Control, peers: &Peers, cost: EntryCost) -> Option<NodeName> {
    let mut voters = control.members().await;
    voters.retain(|member| member.role == MemberRole::Voter);
    let half = voters.len() / 2;
    // A successor must not need this node, which votes for nobody who lacks its stalled entry.
    voters.retain(|voter| voter.name != control.own);
    if voters.iter().filter(|voter| voter.answers == Some(true)).count() <= half {
        return None;
    }
    voters.sort_by_key(|voter| voter.lag);
    let bytes = cost.bytes.min(MOST_BYTES);
    let test_of = |sender: &NodeName, limit: Duration| SpeedTest {
        others: voters
            .iter()
            .filter(|voter| voter.name != *sender)
            .map(|voter| (voter.name.clone(), voter.address.clone()))
            .collect(),
        bytes: bytes as u32,
        limit,
    };
    let share = bytes as f64 / cost.bytes.max(1) as f64;
    let limit = LONGEST_TEST.min(cost.took.mul_f64(share) / ADVANTAGE);
    for MemberRow {
        name,
        address,
        lag,
        answers,
        ..
    } in &voters
    {
        // A voter that lacks more than the entry under way and its predecessor would lose the election.
        if *answers != Some(true) || lag.is_none_or(|lag| lag > 2) {
            continue;
        }
        let call = PeerCall::SpeedTest(test_of(name, limit));
        if let Ok(PeerAnswer::SpeedTest(Some(took))) = peers.ask(name, address, &call, limit + ANSWER_LIMIT * 2).await {
            let own = test_of(&control.own, FAST_ENOUGH.max(took.min(limit) * ADVANTAGE));
            if run(&own, voters.len() + 1, peers, OF_LEADER).await.is_none() {
                return Some(name.clone());
            }
        }
    }
    None
}

/// The time in which this node sends the bytes to a majority of the `voters` that can write, if that is within the limit.
async fn run(test: &SpeedTest, voters: usize, peers: &Peers, effort: Effort) -> Option<Duration> {
    let mut sending = FuturesUnordered::new();
    for (name, address) in &test.others {
        sending.push(send(test, peers, name, address, effort));
    }
    let mut times = Vec::new();
    while times.len() < voters / 2 {
        times.extend(sending.next().await?);
    }
    times.into_iter().max()
}

/// The same for one voter.
async fn send(test: &SpeedTest, peers: &Peers, name: &NodeName, address: &str, effort: Effort) -> Option<Duration> {
    let padding = |bytes: usize| PeerCall::Padding(vec![0; bytes.min(MOST_BYTES)].into());
    // The time for the connection does not count.
    peers.ask(name, address, &padding(0), ANSWER_LIMIT).await.ok()?;
    let call = padding(test.bytes as usize);
    let limit = test.limit.min(LONGEST_TEST * ADVANTAGE);
    for _ in 0..effort.attempts {
        let began = Instant::now();
        let copies = (0..effort.copies).map(|_| peers.ask(name, address, &call, limit));
        let answers = timeout(limit, join_all(copies)).await;
        let took = began.elapsed();
        let have_arrived = answers.is_ok_and(|all| all.iter().all(|answer| matches!(answer, Ok(PeerAnswer::Noted))));
        // A starved node may find the answers before it notices the timeout.
        if have_arrived && took <= limit {
            let question = PeerCall::CanWrite;
            let disk = peers
                .call(Lane::SpeedTest, Channel::Peer, name, address, &question, ANSWER_LIMIT)
                .await;
            return matches!(disk, Ok(PeerAnswer::CanWrite(true))).then_some(took);
        }
    }
    None
}
