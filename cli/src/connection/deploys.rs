//! Asks the cluster about specs, deploys and planned moves.

use pando_protocol::deploy::{Deployment, Move, MoveGoal};
use pando_protocol::ids::{Path, TreeName};
use pando_protocol::message::{Call, Found, Freshness, Item, Query};
use pando_protocol::rejection::Rejection;
use pando_protocol::spec::TreeSpec;
use pando_protocol::view::EventRow;

use super::{Connection, Read};
use crate::exit::Failure;

impl Connection {
    /// The current spec of a tree, or the one with this number. Secrets are left out unless the role may see them.
    pub async fn spec(
        &self,
        tree: TreeName,
        number: Option<u64>,
        with_secrets: bool,
        freshness: Freshness,
    ) -> Result<Read<TreeSpec>, Failure> {
        let take = |found| {
            if let Found::Spec(spec) = found {
                Some(*spec)
            } else {
                None
            }
        };
        let ask = |with_secrets| {
            self.read(
                Query::Spec {
                    tree: tree.clone(),
                    number,
                    with_secrets,
                },
                freshness,
                take,
            )
        };
        match ask(with_secrets).await {
            Err(failure) if with_secrets && matches!(failure.rejection(), Some(Rejection::Forbidden { .. })) => {
                ask(false).await
            }
            read => read,
        }
    }

    /// How far the work at and below a path is. An older cluster only says whether its children are ready.
    pub async fn deployment(&self, path: Path) -> Result<Read<Deployment>, Failure> {
        let take = |found| {
            if let Found::Deployment(deployment) = found {
                Some(*deployment)
            } else {
                None
            }
        };
        match self
            .read(Query::Deployment(path.clone()), Freshness::Linearizable, take)
            .await
        {
            // An older leader cannot read the query, so nobody confirms the answer of a newer voter.
            Ok(read) if read.view.confirmed => return Ok(read),
            Err(failure) if !is_too_old(&failure) => return Err(failure),
            Ok(_) | Err(_) => {}
        }
        self.settled(path).await.map(|Read { value, view }| Read {
            value: Deployment::new(value),
            view,
        })
    }

    /// The stored events after the one with this number.
    pub async fn events(&self, after: u64) -> Result<Vec<EventRow>, Failure> {
        let mut items = self
            .stream(Call::Events {
                after,
                last: None,
                follow: false,
            })
            .await?;
        let mut events = Vec::new();
        while let Some(item) = items.next().await? {
            if let Item::Event(event) = item {
                events.push(event);
            }
        }
        Ok(events)
    }

    /// The moves that would reach a goal.
    pub async fn moves(&self, goal: MoveGoal) -> Result<Read<Vec<Move>>, Failure> {
        let take = |found| {
            if let Found::Moves(moves) = found {
                Some(moves)
            } else {
                None
            }
        };
        self.read(Query::Moves(goal), Freshness::Linearizable, take).await
    }
}

/// Whether a request was refused because a node does not know it.
pub fn is_too_old(failure: &Failure) -> bool {
    matches!(
        failure.rejection(),
        Some(Rejection::BadRequest(_) | Rejection::RulesTooOld { .. })
    )
}
