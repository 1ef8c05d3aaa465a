//! The one list of what is wrong in the cluster. See `docs/problems.md`.
//!
//! ```text
//!   state, troubles ──► find ──► memory: beginnings, relapses ──► status, HTTP, metrics, the overview, `pando alert`
//! ```
//!
//! Each voter makes the list regularly, so that a new leader knows when a problem began.

pub mod backlog;
mod children;
mod crashes;
mod downtimes;
mod facts;
mod jobs;
pub mod letter_errors;
pub(crate) mod mail_troubles;
mod mailboxes;
mod memory;
mod nodes;
mod pools;
mod schedules;
pub(crate) mod silent_voters;
pub(crate) mod token_troubles;
mod trees;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use pando_node_consensus::control::Control;
use pando_node_host::memory::Memory;
use pando_protocol::human;
use pando_protocol::ids::{NodeName, Path};
use pando_protocol::problem::{NO_LEADER, Problem, TOO_MANY};
use pando_protocol::rejection::Rejection;
use pando_protocol::trouble::Trouble;

use self::facts::Facts;
pub use self::facts::Observations;
pub use self::mailboxes::blockage;
pub use self::memory::{ProblemList, ProblemMemory};
use crate::Api;
use crate::handlers::read::as_of_now;
use crate::handlers::reports;

const WATCH_EVERY: Duration = Duration::from_secs(5);
/// On a large cluster, the pause is this many times as long as making the list has taken.
const WATCH_SHARE: u32 = 200;

/// Finds all problems. It also returns those of children that a lost node hides.
fn find(facts: &Facts<'_>, crashes: &mut crashes::CrashTimes, pools: &mut pools::SharedPools) -> ProblemList {
    let of_trees = trees::find(facts, crashes, pools);
    let mut listed = nodes::of_cluster(facts, &of_trees.stranded);
    listed.extend(schedules::ahead_of_the_clock(facts));
    listed.extend(nodes::of_nodes(facts, &of_trees.stranded));
    listed.extend(of_trees.listed);
    ProblemList {
        listed,
        hidden: of_trees.hidden,
        covered: of_trees.covered,
    }
}

/// What a voter needs to make the list on another thread.
#[derive(Clone)]
pub struct ProblemSource {
    own: NodeName,
    control: Control,
    has_leader: bool,
    troubles: Vec<(Trouble, Option<u64>)>,
    memory: ProblemMemory,
}

impl ProblemSource {
    /// The problems of the cluster, or those at and below a path, the worst first. This visits every member, so call it
    /// in a queue of long reads.
    pub fn list(&self, within: Option<&Path>) -> Vec<Problem> {
        let cluster = as_of_now(&self.control);
        let panics = self.control.published.borrow().panics;
        let Self {
            own,
            has_leader,
            troubles,
            ..
        } = self;
        let all = self.memory.review(&Observations {
            own,
            cluster: &cluster,
            wall: human::now(),
            has_leader: *has_leader,
            troubles,
            panics,
        });
        let Some(within) = within else {
            return all.listed.clone();
        };
        let is_shown = |problem: &&Problem| {
            problem
                .path()
                .map_or([NO_LEADER, TOO_MANY].contains(&problem.kind.as_str()), |path| {
                    path.is_within(within)
                })
        };
        let mut shown: Vec<_> = all.listed.iter().chain(&all.hidden).filter(is_shown).cloned().collect();
        for (by, problem) in &all.covered {
            if is_shown(&problem) && !by.is_within(within) {
                shown.push(problem.clone());
            }
        }
        shown.sort_by_key(|problem| problem.severity);
        shown
    }

    /// Whether the last list was empty.
    pub fn was_calm(&self) -> bool {
        self.memory.was_calm()
    }

    fn list_within_memory(&self, within: Option<&Path>, memory: &Memory) -> Result<Vec<Problem>, crate::Busy> {
        reports::ensure_memory(&self.control.cluster(), 1, memory).map(|()| self.list(within))
    }
}

impl Api {
    /// Collects what this voter knows beside the state.
    pub fn problem_source(&self, control: &Control) -> ProblemSource {
        let with_time = |trouble: Trouble| {
            let since = self.trends.read().trouble_since(&trouble.kind, &trouble.node);
            (trouble, since)
        };
        ProblemSource {
            own: self.own.clone(),
            control: control.clone(),
            has_leader: self.view(control, false).leader.is_some(),
            troubles: self.troubles.all().into_iter().map(with_time).collect(),
            memory: self.problems.clone(),
        }
    }

    pub(super) async fn list_problems(
        &self,
        control: &Control,
        within: Option<Path>,
    ) -> Result<Vec<Problem>, Rejection> {
        let mut source = self.problem_source(control);
        if !source.has_leader {
            source
                .troubles
                .extend(self.silent_voters().await.into_iter().map(|trouble| (trouble, None)));
        }
        let memory = self.memory.clone();
        let listed = self
            .reads
            .problems
            .alone(move || source.list_within_memory(within.as_ref(), &memory))
            .await;
        listed.flatten().map_err(|busy| self.busy(busy))
    }

    /// Makes the list regularly while this node is a voter.
    pub fn watch_problems(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            loop {
                tokio::time::sleep(WATCH_EVERY.max(self.problems.cost() * WATCH_SHARE)).await;
                if let Some(control) = self.control.as_ref()
                    && self.holds_state()
                {
                    _ = self.list_problems(control, None).await;
                }
            }
        })
    }
}
