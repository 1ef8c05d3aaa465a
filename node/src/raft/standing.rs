//! Puts into the log who leads and who votes, whenever that changed, so that events tell of it.

use openraft::async_runtime::watch::WatchReceiver;
use pando_supervision::{Command, ReportedLeadership};
use tokio_util::sync::CancellationToken;

use super::Raft;
use crate::control::{Control, members_of};
use crate::directory::Directory;

/// Runs until `stop`. Only the leader says anything.
pub async fn tell(raft: Raft, control: Control, directory: Directory, stop: CancellationToken) {
    let (mut metrics, mut leadership) = (raft.server_metrics(), control.leadership.clone());
    loop {
        let stored = metrics.borrow_and_update().committed_membership_config.clone();
        let leads = leadership.borrow_and_update().leads;
        if let Some(members) = members_of(&stored).filter(|_| leads) {
            // The runner cannot ask for the members if the only voter has changed its address.
            directory.learn(members.clone());
            let mut now = ReportedLeadership { leader: Some(control.own.clone()), ..ReportedLeadership::default() };
            for member in members.members {
                // Two have one name while a lost voter is replaced.
                *now.members.entry(member.name).or_default() |= member.votes;
            }
            if *control.published.borrow().cluster.head.standing != now {
                // Where it leads no more the next leader tells.
                _ = control.propose(Command::Stand(now)).await;
            }
        }
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            changed = metrics.changed() => if changed.is_err() { return },
            changed = leadership.changed() => if changed.is_err() { return },
        }
    }
}
