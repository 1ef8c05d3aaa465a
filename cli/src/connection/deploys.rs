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
        let take = found!(*Spec);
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

    /// How far the work at and below a path is.
    pub async fn deployment(&self, path: Path) -> Result<Read<Deployment>, Failure> {
        self.read(Query::Deployment(path), Freshness::Linearizable, found!(*Deployment))
            .await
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
        self.read(Query::Moves(goal), Freshness::Linearizable, found!(Moves))
            .await
    }
}
