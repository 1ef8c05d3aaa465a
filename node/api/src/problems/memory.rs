//! Remembers recent problems, so that each keeps its beginning, and a lasting one does not come and go.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use pando_protocol::health::{HealthCoverage, HealthReport};
use pando_protocol::ids::{Incarnation, Path};
use pando_protocol::problem::{NO_LEADER, Problem};
use tokio::time::Instant;

use super::crashes::CrashTimes;
use super::facts::{Facts, Observations};
use super::pools::SharedPools;
use super::relapses::Relapses;

/// With more members than this, a list serves further callers for [`SHARED_FACTOR`] times as long as it took to make.
const MANY_MEMBERS: usize = 500;
const SHARED_FACTOR: u32 = 20;
/// Making a list counts as at most this long. If the node was paused meanwhile, it would serve an old list for hours.
const HIGHEST_COST: Duration = Duration::from_millis(500);
/// A cause and the lines of standard error are cut to this many bytes, so that the longest list fits into one answer.
const TEXT_BYTES: usize = 600;

/// The problems of a cluster.
#[derive(Debug, Default)]
pub struct ProblemList {
    /// The worst comes first.
    pub listed: Vec<Problem>,
    /// The problems of children that a lost node explains. Only callers who cannot see nodes get them.
    pub hidden: Vec<Problem>,
    /// The problems that the problem of another member includes, each with that member. Only callers who cannot see
    /// that member get them.
    pub covered: Vec<(Path, Problem)>,
    /// The listed problems of nodes that also concern a service, each with that service.
    pub of_services: Vec<(Path, Problem)>,
    /// The worst problem at or below each member, whether or not it is listed.
    pub health: HealthReport,
}

/// The memory of one voter. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct ProblemMemory {
    /// This is locked while a list is made.
    past: Arc<Mutex<Past>>,
    last: Arc<Mutex<Option<Review>>>,
}

#[derive(Debug, Clone)]
struct Review {
    list: Arc<ProblemList>,
    ended: Instant,
    took: Duration,
}

#[derive(Debug, Default)]
struct Past {
    /// When each problem of the last list began, by its id.
    beginnings: BTreeMap<String, u64>,
    relapses: Relapses,
    crashes: CrashTimes,
    pools: SharedPools,
    stopping_since: BTreeMap<Incarnation, Duration>,
    panics: u64,
    last_panic: Option<u64>,
}

impl ProblemList {
    /// The listed problems, and then all others of members.
    pub(super) fn all_mut(&mut self) -> impl Iterator<Item = &mut Problem> {
        let covered = self.covered.iter_mut().map(|(_, problem)| problem);
        self.listed.iter_mut().chain(&mut self.hidden).chain(covered)
    }
}

impl ProblemMemory {
    /// Makes the list, and remembers it.
    pub fn review(&self, seen: &Observations<'_>) -> Arc<ProblemList> {
        let past = &mut *lock(&self.past);
        if let Some(last) = lock(&self.last).as_ref().filter(|last| last.serves(seen)) {
            return last.list.clone();
        }
        let began = Instant::now();
        if std::mem::replace(&mut past.panics, seen.panics) < seen.panics {
            past.last_panic = Some(seen.wall);
        }
        let facts = Facts::new(seen, past.last_panic, &past.stopping_since);
        let mut list = super::find(&facts, coverage(seen), &mut past.crashes, &mut past.pools);
        past.complete(&mut list, &facts);
        list.listed.iter().for_each(|problem| list.health.add(problem));
        past.stopping_since = facts.stopping_since;
        list.listed.sort_by_key(|problem| problem.severity);
        let list = Arc::new(list);
        let took = began.elapsed().min(HIGHEST_COST);
        *lock(&self.last) = Some(Review {
            list: list.clone(),
            ended: Instant::now(),
            took,
        });
        list
    }

    pub(super) fn was_calm(&self) -> bool {
        lock(&self.last).as_ref().is_none_or(|last| last.list.listed.is_empty())
    }

    /// How long the last list took to make.
    pub(super) fn cost(&self) -> Duration {
        lock(&self.last).as_ref().map_or(Duration::ZERO, |last| last.took)
    }
}

impl Review {
    fn serves(&self, seen: &Observations<'_>) -> bool {
        let had_leader = self.list.listed.iter().all(|problem| problem.kind != NO_LEADER);
        let is_recent = self.ended.elapsed() < self.took * SHARED_FACTOR;
        seen.cluster.members.len() > MANY_MEMBERS && is_recent && had_leader == seen.has_leader
    }
}

impl Past {
    /// Gives each problem its beginning, and adds those whose signs only pause.
    fn complete(&mut self, list: &mut ProblemList, facts: &Facts<'_>) {
        for problem in list.all_mut() {
            let own = if problem.since == 0 {
                facts.seen.wall
            } else {
                problem.since
            };
            problem.since = self.beginnings.get(&problem.id).copied().unwrap_or(own);
            shorten(problem);
        }
        self.relapses.complete(list, facts);
        self.beginnings = list
            .all_mut()
            .map(|problem| (problem.id.clone(), problem.since))
            .collect();
    }
}

fn coverage(seen: &Observations<'_>) -> HealthCoverage {
    if !seen.has_leader {
        HealthCoverage::Nothing
    } else if seen.cluster.members.len() > MANY_MEMBERS {
        HealthCoverage::Recent
    } else {
        HealthCoverage::Current
    }
}

fn shorten(Problem { cause, stderr, .. }: &mut Problem) {
    if cause.len() > TEXT_BYTES {
        cause.truncate(cause.floor_char_boundary(TEXT_BYTES));
        cause.push('…');
    }
    stderr.drain(..stderr.floor_char_boundary(stderr.len().saturating_sub(TEXT_BYTES)));
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
