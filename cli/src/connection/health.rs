//! Reads the problems, and the health of members.

use pando_protocol::health::{HealthCoverage, HealthReport, HealthScope};
use pando_protocol::ids::Path;
use pando_protocol::message::{Found, Freshness, Query, ViewAge};
use pando_protocol::problem::Problem;

use super::{Connection, Read, is_too_old};
use crate::exit::Failure;

impl Connection {
    /// The problems of the cluster, or those at and below a path.
    pub async fn problems_at(&self, at: Option<Path>, freshness: Freshness) -> Result<Read<Vec<Problem>>, Failure> {
        let take = |found| match found {
            Found::Problems(problems) => Some(problems),
            _ => None,
        };
        self.read(Query::Problems(at), freshness, take).await
    }

    /// The health of members whose rows were just read with this view. If it cannot be read, none of them is healthy.
    pub async fn health(&self, scope: HealthScope, view: &ViewAge) -> HealthReport {
        if !view.has_leader() {
            return HealthReport::default();
        }
        let freshness = if view.confirmed {
            Freshness::Linearizable
        } else {
            Freshness::Stale
        };
        let take = |found| match found {
            Found::Health(report) => Some(report),
            Found::Problems(problems) => Some(HealthReport::from_problems(&problems)),
            _ => None,
        };
        // An older node lists the problem of a worker at its pool.
        let tree = scope.path().map(|path| Path::root(&path.tree()));
        let mut answer = self.read(Query::Health(scope), freshness, take).await;
        if answer.as_ref().is_err_and(is_too_old) {
            answer = self.read(Query::Problems(tree), freshness, take).await;
        }
        match answer {
            Ok(read) if read.view.has_leader() => read.value,
            _ => HealthReport::new(HealthCoverage::Partial),
        }
    }
}
