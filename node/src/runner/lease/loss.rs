//! Why a running node lost its lease, as far as the node itself can tell.

use std::collections::BTreeMap;
use std::time::Duration;

use pando_protocol::ids::NodeName;

/// How many leases were lost for each reason.
pub type LeaseLosses = BTreeMap<LeaseLoss, u64>;

/// A reason for the loss of a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LeaseLoss {
    /// The node itself did not run.
    NodeStalled,
    /// The node could not reach a majority of the voters.
    MajorityUnreachable,
    /// A majority received the beats, but no leader answered.
    LeaderSilent,
    /// The leader said that the session is over.
    EndedByLeader,
}

/// What a runner knows at the end of a session.
#[derive(Debug)]
pub struct Circumstances {
    /// The length of a lease.
    pub lease: Duration,
    /// The longest time without a beat since the last answered one.
    pub pause: Duration,
    /// Whether the lease had run out.
    pub ran_out: bool,
    /// The voters that the last beats did not reach.
    pub unreachable: Vec<NodeName>,
    /// The number of all voters.
    pub voters: usize,
}

impl LeaseLoss {
    /// Every reason.
    pub const ALL: [Self; 4] = [Self::NodeStalled, Self::MajorityUnreachable, Self::LeaderSilent, Self::EndedByLeader];

    /// The value of the label `reason`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::NodeStalled => "node_stalled",
            Self::MajorityUnreachable => "majority_unreachable",
            Self::LeaderSilent => "leader_silent",
            Self::EndedByLeader => "ended_by_leader",
        }
    }
}

impl Circumstances {
    /// The reason, and a sentence for the log that says what to check.
    pub fn judge(&self) -> (LeaseLoss, String) {
        let Self { lease, pause, ran_out, unreachable, voters } = self;
        if *pause > *lease / 2 {
            let why = format!(
                "this node did not run for {pause:.1?}: check its CPU limit, swapping, and pauses of the machine"
            );
            return (LeaseLoss::NodeStalled, why);
        }
        if !ran_out {
            return (LeaseLoss::EndedByLeader, "the leader ended the session: `pando events` says why".into());
        }
        if unreachable.len() * 2 >= *voters {
            let names = unreachable.iter().map(NodeName::as_str).collect::<Vec<_>>().join(", ");
            let why = format!("this node could not reach {names}: check those voters and the network");
            return (LeaseLoss::MajorityUnreachable, why);
        }
        let why = "a majority of the voters got the beats, but no leader answered: check the logs of the voters";
        (LeaseLoss::LeaderSilent, why.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_cause_is_named() {
        let reason = |pause, ran_out, unreachable: &[&str]| {
            let unreachable = unreachable.iter().map(|name| name.parse().unwrap()).collect();
            let (lease, pause) = (Duration::from_secs(2), Duration::from_millis(pause));
            Circumstances { lease, pause, ran_out, unreachable, voters: 3 }.judge().0
        };
        assert_eq!(reason(1_900, true, &["n2", "n3"]), LeaseLoss::NodeStalled);
        assert_eq!(reason(200, true, &["n2", "n3"]), LeaseLoss::MajorityUnreachable);
        assert_eq!(reason(200, true, &["n2"]), LeaseLoss::LeaderSilent);
        assert_eq!(reason(200, false, &[]), LeaseLoss::EndedByLeader);
    }
}
