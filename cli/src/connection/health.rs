//! Reads the problems, and the health of members.

use pando_protocol::health::{HealthCoverage, HealthReport, HealthScope};
use pando_protocol::ids::Path;
use pando_protocol::message::{Found, Freshness, Query, ViewAge};
use pando_protocol::problem::Problem;

use super::{Connection, Read};
use crate::exit::Failure;

impl Connection {
    /// The problems of the cluster, or those at and below a path.
    pub async fn problems_at(&self, at: Option<Path>, freshness: Freshness) -> Result<Read<Vec<Problem>>, Failure> {
        self.read(Query::Problems(at), freshness, found!(Problems)).await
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
        match self.read(Query::Health(scope), freshness, found!(Health)).await {
            Ok(read) if read.view.has_leader() => read.value,
            _ => HealthReport::new(HealthCoverage::Partial),
        }
    }
}
