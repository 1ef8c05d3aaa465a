//! Records the leader and the Raft members in the replicated state whenever they change.
//! Each change thus shows up in the cluster's events, and the rules know the voters.

use openraft::async_runtime::watch::WatchReceiver;
use pando_node_host::directory::Directory;
use pando_supervision::{Command, ReportedLeadership};

use super::Raft;
use crate::control::{Control, members_of};

/// Writes the current leader and Raft members to the replicated state whenever they change, but only while this node
/// leads. Runs until Raft ends.
pub async fn keep_current(raft: Raft, control: Control, directory: Directory) {
    let mut metrics = raft.server_metrics();
    let mut leadership = control.leadership.clone();
    loop {
        let stored = metrics.borrow_and_update().committed_membership_config.clone();
        let leads = leadership.borrow_and_update().leads;
        if let Some(members) = members_of(&stored)
            && leads
        {
            // Update this node's list of voter addresses directly. A node normally gets that list by connecting to the
            // leader, even if it is the leader itself. If this node is the only voter and has changed its address, it
            // would keep dialling its old address and never get the new list.
            directory.learn(members.clone());
            let mut now = ReportedLeadership {
                leader: Some(control.own.clone()),
                ..ReportedLeadership::default()
            };
            for member in members.members {
                // Merge Raft members of the same name. While a voter that lost its data is replaced, its name has both
                // an old and a new Raft id.
                *now.members.entry(member.name).or_default() |= member.votes;
            }
            if *control.published.borrow().cluster.head.leadership != now {
                // Ignore a failure. It means that this node no longer leads, and the next leader records itself anyway.
                _ = control.propose(Command::Stand(now)).await;
            }
        }
        tokio::select! {
            biased;
            changed = metrics.changed() => if changed.is_err() { return },
            changed = leadership.changed() => if changed.is_err() { return },
        }
    }
}
