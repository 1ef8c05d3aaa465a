//! Passes a request for an upgrade on to its node, which restarts only if a majority of the voters stays.

use std::io::ErrorKind;
use std::time::Duration;

use futures_util::future::join_all;
use pando_node_host::peer::{PeerAnswer, PeerCall};
use pando_protocol::ids::NodeName;
use pando_protocol::message::{Answer, Found, Freshness, Query, Reply};
use pando_protocol::rejection::Rejection;
use pando_protocol::sentences;
use pando_protocol::view::{MemberRole, MemberRow};
use tokio::time::Instant;

use crate::handlers::program_switch::{self, CHECK_LIMIT, UpgradeNotice};
use crate::routing::forward::no_leader;
use crate::{Api, mismatch};

/// The time for the way to the node and back.
pub(crate) const ROUND_TRIP: Duration = Duration::from_secs(2);
/// A restart waits this long for the check of a voter's files. One of at most two voters finishes it while it stops.
const FILES_LIMIT: Duration = Duration::from_secs(2);

impl Api {
    pub(crate) async fn upgrade(&self, node: NodeName, restart: bool, force: bool) -> Answer {
        if node == self.own {
            return self.upgrade_here(restart, force).await;
        }
        let address = self.address_of(&node).await?;
        match self
            .peers
            .ask(
                &node,
                &address,
                &PeerCall::Upgrade { restart, force },
                CHECK_LIMIT + ROUND_TRIP,
            )
            .await
        {
            Ok(PeerAnswer::Led(answer)) => answer,
            Err(error) if !restart || error.kind() == ErrorKind::ConnectionRefused => {
                let why = format!("does not answer at {address}: {error}; check that it is running");
                Err(Rejection::WrongNodeState { node, why })
            }
            Ok(_) | Err(_) => Err(Rejection::Unknown),
        }
    }

    /// Asks the leader, because a voter that has just started may lack the node or have an old address for it.
    pub(crate) async fn address_of(&self, node: &NodeName) -> Result<String, Rejection> {
        let asked = Instant::now();
        let Reply::Found {
            found: Found::Nodes(nodes),
            view,
        } = self.read_state(Query::Nodes, Freshness::Linearizable).await?
        else {
            return Err(mismatch());
        };
        match nodes.into_iter().find(|row| row.name == *node) {
            Some(known) => Ok(known.address),
            None if view.confirmed => Err(Rejection::NoSuchNode(node.clone())),
            None => Err(no_leader(
                asked.elapsed(),
                &format!("the last known state has no node {node}"),
            )),
        }
    }

    pub(crate) async fn upgrade_here(&self, restart: bool, force: bool) -> Answer {
        let refusal = |why| Rejection::WrongNodeState {
            node: self.own.clone(),
            why,
        };
        let installed = program_switch::check(&self.build).await.map_err(refusal)?;
        if restart {
            if let Some(file_watch) = &self.file_watch {
                let checked = file_watch.check_within(FILES_LIMIT).await;
                checked.map_err(|why| refusal(format!("keeps running, because {why}")))?;
            }
            self.announce_upgrade(force).await?.upgrade();
        }
        Ok(Reply::Installed(installed.build))
    }

    /// Tells other voters not to count on this node. Fails if they would be no majority without it.
    pub(crate) async fn announce_upgrade(&self, force: bool) -> Result<UpgradeNotice, Rejection> {
        // Each voter announces first and asks then. So if two are upgraded at once, at least one sees the other.
        let notice = self.upgrade.announce();
        if !force
            && self.holds_state()
            && let Some(why) = sentences::no_majority_without(&self.own, &self.staying_voters().await?)
        {
            return Err(Rejection::WrongNodeState {
                node: self.own.clone(),
                why,
            });
        }
        Ok(notice)
    }

    /// The voters. A voter that is about to stop counts as not answering.
    async fn staying_voters(&self) -> Result<Vec<MemberRow>, Rejection> {
        let Reply::Found {
            found: Found::Members(mut voters),
            ..
        } = self.read(Query::Members, Freshness::Linearizable).await?
        else {
            return Err(mismatch());
        };
        voters.retain(|member| member.role == MemberRole::Voter);
        Ok(join_all(voters.into_iter().map(|voter| self.ask_whether_it_stays(voter))).await)
    }

    async fn ask_whether_it_stays(&self, mut voter: MemberRow) -> MemberRow {
        if voter.name != self.own {
            let answer = self
                .peers
                .ask(&voter.name, &voter.address, &PeerCall::IsLeaving, ROUND_TRIP)
                .await;
            voter.answers = Some(matches!(answer, Ok(PeerAnswer::IsLeaving(false))));
        }
        voter
    }
}
