//! Determines why a running node lost its lease, as far as the node itself can tell.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use pando_protocol::ids::NodeName;

/// The number of lost leases for each reason.
pub type LeaseLosses = BTreeMap<LeaseLoss, u64>;

/// A reason for the loss of a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LeaseLoss {
    /// The node itself was paused or got no processor time.
    NodeStalled,
    /// The node could not reach a majority of the voters.
    MajorityUnreachable,
    /// A majority of the voters received the requests to renew the lease, but no leader answered.
    LeaderSilent,
    /// No leader answered while this voter's disk was slow. That is the likely cause, because an election needs disk
    /// writes on the voters.
    DiskStalled,
    /// The leader said that the session is over.
    EndedByLeader,
    /// The guard did not take the renewals in time.
    GuardLate,
}

/// The facts from which a node determines why it lost its lease.
#[derive(Debug)]
pub struct Circumstances {
    /// The length of a lease.
    pub lease: Duration,
    /// The longest gap between two requests to renew the lease, since the last answered one. A long gap means that the
    /// node was paused.
    pub pause: Duration,
    /// Whether the lease had run out.
    pub ran_out: bool,
    /// Whether the guard has not answered for half a lease.
    pub is_guard_late: bool,
    /// The voters that did not receive the latest requests to renew the lease.
    pub unreachable: Vec<NodeName>,
    /// The number of all voters.
    pub voters: usize,
    /// The data folder and the longest recent operation on its disk, if this node is a voter.
    pub disk: Option<(PathBuf, Duration)>,
}

impl LeaseLoss {
    /// Every reason.
    pub const ALL: [Self; 6] = [
        Self::NodeStalled,
        Self::MajorityUnreachable,
        Self::LeaderSilent,
        Self::DiskStalled,
        Self::EndedByLeader,
        Self::GuardLate,
    ];

    /// The value of the label `reason`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::NodeStalled => "node_stalled",
            Self::MajorityUnreachable => "majority_unreachable",
            Self::LeaderSilent => "leader_silent",
            Self::DiskStalled => "disk_stalled",
            Self::EndedByLeader => "ended_by_leader",
            Self::GuardLate => "guard_late",
        }
    }
}

impl Circumstances {
    /// The reason for the loss, and a sentence for the log that tells the operator what to check.
    pub fn diagnose(&self) -> (LeaseLoss, String) {
        let Self {
            lease,
            pause,
            ran_out,
            is_guard_late,
            unreachable,
            voters,
            disk,
        } = self;
        if *pause > *lease / 2 {
            let why = format!(
                "this node did not run for {pause:.1?}: check its CPU limit, swapping, and pauses of the machine"
            );
            return (LeaseLoss::NodeStalled, why);
        }
        if !ran_out && *is_guard_late {
            let why = "the guard did not run for most of a lease: check the load of this machine, and its swapping";
            return (LeaseLoss::GuardLate, why.into());
        }
        if !ran_out {
            return (
                LeaseLoss::EndedByLeader,
                "the leader ended the session: `pando events` says why".into(),
            );
        }
        if unreachable.len() * 2 >= *voters {
            let names = unreachable.iter().map(NodeName::as_str).collect::<Vec<_>>().join(", ");
            let why = format!("this node could not reach {names}: check those voters and the network");
            return (LeaseLoss::MajorityUnreachable, why);
        }
        // Blame the disk only if its slowest operation took much longer than the node was paused, because a pause also
        // makes the operation that it interrupts look slow.
        if let Some((folder, delay)) = disk.as_ref().filter(|(_, delay)| *delay > (*lease / 8).max(*pause * 2)) {
            let why = format!(
                "no leader answered, and an election waits for the disks of the voters: an operation in {} took \
                 {delay:.1?}; check that disk",
                folder.display()
            );
            return (LeaseLoss::DiskStalled, why);
        }
        let why = "a majority of the voters got the beats, but no leader answered: check the logs of the voters";
        (LeaseLoss::LeaderSilent, why.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_lease_is_attributed_to_its_most_direct_cause() {
        let reason = |pause, ran_out, unreachable: &[&str]| {
            let unreachable = unreachable.iter().map(|name| name.parse().unwrap()).collect();
            let lease = Duration::from_secs(2);
            let pause = Duration::from_millis(pause);
            Circumstances {
                lease,
                pause,
                ran_out,
                is_guard_late: false,
                unreachable,
                voters: 3,
                disk: None,
            }
            .diagnose()
            .0
        };
        assert_eq!(reason(1_900, true, &["n2", "n3"]), LeaseLoss::NodeStalled);
        assert_eq!(reason(200, true, &["n2", "n3"]), LeaseLoss::MajorityUnreachable);
        assert_eq!(reason(200, true, &["n2"]), LeaseLoss::LeaderSilent);
        assert_eq!(reason(200, false, &[]), LeaseLoss::EndedByLeader);
    }

    #[test]
    fn a_slow_disk_is_named_unless_a_pause_of_the_node_explains_it() {
        let diagnose = |pause, delay| {
            let [lease, pause, delay] = [2_000, pause, delay].map(Duration::from_millis);
            let disk = Some(("/data".into(), delay));
            Circumstances {
                lease,
                pause,
                ran_out: true,
                is_guard_late: false,
                unreachable: Vec::new(),
                voters: 3,
                disk,
            }
            .diagnose()
        };
        let (reason, why) = diagnose(200, 1_500);
        assert!(
            reason == LeaseLoss::DiskStalled && why.contains("an operation in /data took 1.5s"),
            "{why}"
        );
        assert_eq!(diagnose(200, 20).0, LeaseLoss::LeaderSilent);
        assert_eq!(diagnose(900, 900).0, LeaseLoss::LeaderSilent);
    }
}
