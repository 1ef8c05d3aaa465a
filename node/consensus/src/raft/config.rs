//! Builds the configuration of openraft. A comment explains each setting that differs from openraft's default.

use std::time::Duration;

use openraft::{Config, SnapshotPolicy};

/// The timeouts of Raft. `pando_node::config` has their values for each kind of network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RaftTimes {
    /// The time between two heartbeats of a leader.
    pub heartbeat: Duration,
    /// The shortest silence after which a follower campaigns.
    pub election_min: Duration,
    /// The exclusive upper bound of the random election timeout. Openraft's leader lease, during which a follower
    /// refuses other candidates, has the same length. A silent leader is therefore replaced after at most twice this
    /// time.
    pub election_max: Duration,
}

/// Builds openraft's configuration for the cluster with the name `cluster`. Call [`Config::validate`] on the result to
/// check that the timeouts fit together.
pub fn raft_config(cluster: &str, times: &RaftTimes) -> Config {
    let election_max = milliseconds(times.election_max);
    Config {
        cluster_name: cluster.to_owned(),
        heartbeat_interval: milliseconds(times.heartbeat),
        election_timeout_min: milliseconds(times.election_min),
        election_timeout_max: election_max,
        // By default, a restarted leader tries to lead again at once. Turn that off, because it could depose the leader
        // that has replaced it.
        enable_leader_restore: Some(false),
        // With pre-votes, a node that was cut off cannot depose a healthy leader when it returns.
        enable_pre_vote: Some(true),
        // A voter whose disk ignores fsync may lose entries that it has acknowledged. With this setting, the leader
        // sends them again. Without it, an assertion in openraft would stop the leader.
        //
        // The leader only lowers its record of how much of the log that voter has. The commit index never moves back,
        // and the voter counts toward the majority for a lost entry only after storing it again. Two risks of such a
        // disk remain with any setting: a lost entry has one copy less until it is resent, and a voter that has lost
        // its saved vote can vote twice in a term.
        allow_log_reversion: Some(true),
        // Turn off openraft's own snapshots and purges, because it only counts entries. `storage::retention` triggers
        // both instead, based on the bytes in the log and on the entries that followers still need.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        // The most entries in one append. The log store already limits an append by bytes, so this matters only if the
        // entries are tiny.
        max_payload_entries: 1000,
        // Make the queue of work for the state machine very long. If it filled up, Raft's core would block and answer
        // no heartbeat. The capacity costs nothing, because only queued items take memory.
        state_machine_channel_size: Some(1 << 20),
        // A leader that has lost its majority alternately stops and resumes its heartbeats, each for this long. The
        // pauses let the other voters time out and elect a new leader. The heartbeats in between let this leader notice
        // if its majority is reachable again.
        quorum_loss_probe_interval: Some(election_max.saturating_mul(2)),
        ..Config::default()
    }
}

fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_timing_profiles_are_valid_and_keep_the_safety_settings() {
        for (heartbeat, min, max) in [(50, 150, 300), (500, 1500, 3000)] {
            let [heartbeat, election_min, election_max] = [heartbeat, min, max].map(Duration::from_millis);
            let config = raft_config(
                "shop",
                &RaftTimes {
                    heartbeat,
                    election_min,
                    election_max,
                },
            );
            let config = config.validate().unwrap();
            assert_eq!(config.enable_leader_restore, Some(false));
            assert_eq!(config.enable_pre_vote, Some(true));
            assert_eq!(config.election_timeout_max, max);
        }
    }
}
