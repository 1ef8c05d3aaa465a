//! Records the leader and the members in the replicated state whenever they change, so that events can report it.

use openraft::async_runtime::watch::WatchReceiver;
use pando_node_host::directory::Directory;
use pando_supervision::{Command, ReportedLeadership};

use super::Raft;
use crate::control::{Control, members_of};

/// Runs until Raft ends. Only the leader proposes a record.
pub async fn keep_current(raft: Raft, control: Control, directory: Directory) {
    let mut metrics = raft.server_metrics();
    let mut leadership = control.leadership.clone();
    loop {
        let stored = metrics.borrow_and_update().committed_membership_config.clone();
        let leads = leadership.borrow_and_update().leads;
        if let Some(members) = members_of(&stored).filter(|_| leads) {
            // Update the directory directly. If the only voter has changed its address, its runner cannot reach it to
            // get the members.
            directory.learn(members.clone());
            let mut now = ReportedLeadership { leader: Some(control.own.clone()), ..ReportedLeadership::default() };
            for member in members.members {
                // A name occurs twice while a voter that lost its data is replaced.
                *now.members.entry(member.name).or_default() |= member.votes;
            }
            if *control.published.borrow().cluster.head.leadership != now {
                // If this node no longer leads, the next leader proposes its own record.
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
