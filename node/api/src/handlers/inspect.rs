//! Gives the web page access to the state. The permissions, freshness and queue of long reads apply.

use futures_util::future::BoxFuture;
use pando_node_consensus::control::Control;
use pando_protocol::human;
use pando_protocol::message::{Call, Freshness, Query, ViewAge};
use pando_protocol::rejection::Rejection;
use pando_protocol::trouble::Trouble;
use pando_supervision::Cluster;

use crate::handlers::read::as_of_now;
use crate::handlers::reports;
use crate::problems::ProblemSource;
use crate::problems::token_troubles;
use crate::{Api, Caller};

/// Access to the state of this voter. Its user must show a caller only the members within the caller's path.
pub struct Inspection<'a> {
    api: &'a Api,
    control: &'a Control,
    /// How current the state is.
    pub view: ViewAge,
}

impl Api {
    /// Opens the state for a caller who may read.
    ///
    /// Fails if the caller lacks the permission, or if this node is not a voter or cannot catch up with the leader.
    pub fn inspect<'a>(
        &'a self,
        caller: &'a Caller,
        freshness: Freshness,
    ) -> BoxFuture<'a, Result<Inspection<'a>, Rejection>> {
        Box::pin(async move {
            caller.may(&Call::Read {
                query: Query::Tree(caller.within.clone()),
                freshness,
            })?;
            let control = self.own_state()?;
            self.ensure_not_revoked(caller).await?;
            let view = match freshness {
                Freshness::Linearizable => self.catch_up(control, freshness).await?,
                Freshness::Stale => self.view(control, false),
            };
            Ok(Inspection {
                api: self,
                control,
                view,
            })
        })
    }

    /// Whether a leader with a majority keeps the state of this node current.
    ///
    /// Fails if this node is not a voter.
    pub fn is_current(&self) -> Result<bool, Rejection> {
        Ok(self.view(self.own_state()?, false).leader.is_some())
    }

    fn own_state(&self) -> Result<&Control, Rejection> {
        let control = if self.holds_state() {
            self.control.as_ref()
        } else {
            None
        };
        control.ok_or_else(|| Rejection::WrongNodeState {
            node: self.own.clone(),
            why: "holds no state of the cluster: open the page of a voter, or run `pando dashboard`".into(),
        })
    }
}

impl Inspection<'_> {
    /// The index of the last log entry in the state.
    pub fn applied(&self) -> u64 {
        self.control
            .published
            .borrow()
            .applied
            .map_or(0, |applied| applied.index)
    }

    /// The troubles that this voter knows of.
    pub fn troubles(&self) -> Vec<Trouble> {
        let tokens = token_troubles::find(&self.control.published.borrow().cluster, &self.api.own, human::now());
        [self.api.troubles.all(), tokens].concat()
    }

    /// The source of the list of problems.
    pub fn problems(&self) -> ProblemSource {
        self.api.problem_source(self.control).seen_with(&self.view)
    }

    /// The state.
    pub fn cluster(&self) -> Cluster {
        as_of_now(self.control)
    }

    /// Makes a report in the queue of long reads.
    ///
    /// Fails if the node is busy.
    pub async fn report<T: Send + 'static>(&self, make: impl FnOnce() -> T + Send + 'static) -> Result<T, Rejection> {
        let cluster = self.control.cluster();
        let memory = self.api.memory.clone();
        let make = move || reports::ensure_memory(&cluster, 2, &memory).map(|()| make());
        self.api
            .reads
            .queue
            .alone(make)
            .await
            .flatten()
            .map_err(|busy| self.api.busy(busy))
    }
}
