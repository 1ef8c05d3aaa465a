//! When Raft looks at its clock. openraft does it five times in each heartbeat, on every voter, nearly always for nothing.
//!
//! ```text
//!   leads            ──► a heartbeat whenever one is due
//!   follows          ──► nothing until it could campaign: the shortest election timeout after it last heard the leader
//!   knows no leader  ──► openraft's own ticks
//! ```

use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::storage::RaftStateMachine;
use openraft::{Raft, RaftState};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::leadership::until;
use super::types::{Types, moment};
use crate::wakeups::HeartbeatTimer;

/// Keeps openraft's ticks off while nothing can come of them, until `stop` or the end of Raft. `election_min` is the shortest
/// election timeout: no voter campaigns sooner after it heard its leader. Without a `timer`, heartbeats use the timer of the runtime.
pub async fn keep<SM: RaftStateMachine<Types>>(
    raft: Raft<Types, SM>,
    heartbeat: Duration,
    election_min: Duration,
    mut timer: Option<HeartbeatTimer>,
    stop: CancellationToken,
) {
    let mut standing = raft.server_metrics();
    loop {
        let (leads, follows) = {
            let standing = standing.borrow_and_update();
            (standing.state.is_leader(), standing.current_leader.is_some_and(|leader| leader != standing.id))
        };
        let now = Instant::now();
        let (needs_ticks, next) = if leads {
            if raft.trigger().heartbeat().await.is_err() {
                return;
            }
            (false, Some(now + heartbeat))
        } else if follows {
            let Ok(heard) = raft.with_raft_state(RaftState::vote_last_modified).await else { return };
            match heard.map(|heard| moment(heard) + election_min) {
                Some(could_campaign) if could_campaign > now => (false, Some(could_campaign)),
                _ => (true, Some(now + election_min)),
            }
        } else {
            (true, None)
        };
        raft.runtime_config().tick(needs_ticks);
        let pause = async {
            match &mut timer {
                Some(timer) if leads => timer.sleep(heartbeat).await,
                _ => until(next).await,
            }
        };
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            changed = standing.changed() => if changed.is_err() { return },
            () = pause => {}
        }
    }
}

#[cfg(test)]
mod tests {

    use super::super::memory;
    use super::*;

    /// In the time of the simulation: elections after one to two hours, and a lease of two before them.
    #[test]
    fn a_follower_campaigns_once_its_leader_is_silent_and_not_before() {
        const MINUTE: Duration = Duration::from_secs(60);
        crate::threads::on_paused_time(async {
            let raft = memory::alone(1).await;
            let stop = CancellationToken::new();
            let keeping = tokio::spawn(keep(raft.clone(), MINUTE, MINUTE * 60, None, stop.clone()));
            let term = || raft.server_metrics().borrow_watched().vote.leader_id.term;
            raft.append_entries(memory::first_word()).await.unwrap();
            for _ in 0..600 {
                tokio::time::sleep(MINUTE).await;
                raft.append_entries(memory::heartbeat()).await.unwrap();
                assert_eq!(term(), 1);
            }
            let silent = Instant::now();
            while term() == 1 && silent.elapsed() < MINUTE * 300 {
                tokio::time::sleep(MINUTE).await;
            }
            let waited = silent.elapsed();
            assert!((MINUTE * 180..=MINUTE * 242).contains(&waited), "{waited:?}");
            stop.cancel();
            keeping.await.unwrap();
            raft.shutdown().await.unwrap();
        });
    }
}
