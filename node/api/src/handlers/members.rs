//! Adds, promotes and removes members of the Raft group. This runs on the leader.

use pando_node_consensus::control::{Control, NotChanged};
use pando_protocol::message::{MemberChange, MembersChanged, Reply};
use pando_protocol::rejection::Rejection;

use crate::Api;
use crate::routing::forward::LeaderOutcome;

impl Api {
    /// Changes the members as the leader.
    pub(crate) async fn change_members_here(&self, control: &Control, change: MemberChange) -> LeaderOutcome {
        let name = change.name().clone();
        let what = participle(&change).to_owned();
        match control.change_members(change).await {
            Ok(changed) => {
                let members = control.members().await;
                LeaderOutcome::Answered(Ok(Reply::MembersChanged(MembersChanged { changed, members })))
            }
            Err(NotChanged::NotLeader) => LeaderOutcome::NotLeader,
            Err(NotChanged::Unknown(why)) => {
                tracing::info!(%name, why, "the outcome of a change of members is not known");
                LeaderOutcome::Lost
            }
            Err(NotChanged::Refused(why)) => {
                LeaderOutcome::Answered(Err(Rejection::MembersNotChanged { name, what, why }))
            }
        }
    }
}

fn participle(change: &MemberChange) -> &'static str {
    match change {
        MemberChange::Add { .. } => "added",
        MemberChange::Promote(_) => "promoted",
        MemberChange::Remove(_) => "removed",
    }
}
