//! Remembers recent problems, so that each keeps its beginning, and a lasting one does not come and go.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use pando_node_consensus::troubles::TroubleKind;
use pando_protocol::health::{HealthCoverage, HealthReport};
use pando_protocol::ids::{Incarnation, Path};
use pando_protocol::problem::{NO_LEADER, Problem};
use pando_supervision::check::is_held_or_removed;
use tokio::time::Instant;

use super::ProblemKind;
use super::crashes::CrashTimes;
use super::facts::{Facts, Observations};
use super::pools::SharedPools;
use super::repairs::last_repair_of_workers;

/// The signs of these problems may pause, although the cause lasts. If one returns within [`RELAPSE_WITHIN`], it is the
/// same problem, and ends only after that time without a sign.
const WAVERING: [ProblemKind; 14] = [
    ProblemKind::Trouble(TroubleKind::LeaseLate),
    ProblemKind::Trouble(TroubleKind::SlowDisk),
    ProblemKind::Trouble(TroubleKind::DiskFull),
    ProblemKind::Trouble(TroubleKind::LogStalled),
    ProblemKind::Trouble(TroubleKind::VoterBehind),
    ProblemKind::Trouble(TroubleKind::BrokenLink),
    ProblemKind::Trouble(TroubleKind::TcpBlocked),
    ProblemKind::Trouble(TroubleKind::ServiceFull),
    ProblemKind::Trouble(TroubleKind::ServiceUnreachable),
    ProblemKind::Trouble(TroubleKind::ChildDiskFull),
    ProblemKind::Unhealthy,
    ProblemKind::MessagesFailing,
    ProblemKind::MailboxFull,
    ProblemKind::Backlog,
];
const RELAPSE_WITHIN: Duration = Duration::from_secs(60);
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
    problems: BTreeMap<String, Sighting>,
    crashes: CrashTimes,
    pools: SharedPools,
    stopping_since: BTreeMap<Incarnation, Duration>,
    panics: u64,
    last_panic: Option<u64>,
}

#[derive(Debug)]
struct Sighting {
    problem: Problem,
    /// The cluster time of the last sign.
    at: Duration,
    /// The same time by the wall clock.
    wall: u64,
    is_listed: bool,
    has_paused: bool,
    has_relapsed: bool,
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
        let mut before = std::mem::take(&mut self.problems);
        before.retain(|_, known| !known.has_paused || facts.age(known.at) < RELAPSE_WITHIN);
        let covered = list.covered.iter_mut().map(|(_, problem)| problem);
        let listed = list.listed.len();
        for (index, problem) in list
            .listed
            .iter_mut()
            .chain(&mut list.hidden)
            .chain(covered)
            .enumerate()
        {
            let known = before.remove(&problem.id);
            let own = if problem.since == 0 {
                facts.seen.wall
            } else {
                problem.since
            };
            problem.since = known.as_ref().map_or(own, |known| known.problem.since);
            shorten(problem);
            let has_relapsed = known.is_some_and(|known| known.has_paused || known.has_relapsed);
            let sighting = Sighting {
                problem: problem.clone(),
                at: facts.cluster.head.now,
                wall: facts.seen.wall,
                is_listed: index < listed,
                has_paused: false,
                has_relapsed,
            };
            self.problems.insert(problem.id.clone(), sighting);
        }
        for (id, known) in before {
            if WAVERING.iter().any(|kind| kind.is_kind_of(&known.problem))
                && !known.is_ended_by_operator(facts)
                && facts.age(known.at) < RELAPSE_WITHIN
            {
                if known.has_relapsed {
                    list.health.add(&known.problem);
                }
                if known.has_relapsed && known.is_listed {
                    list.listed.push(known.problem.clone());
                }
                self.problems.insert(
                    id,
                    Sighting {
                        has_paused: true,
                        ..known
                    },
                );
            }
        }
    }
}

impl Sighting {
    /// Whether the member was stopped, or repaired after the last sign.
    fn is_ended_by_operator(&self, facts: &Facts<'_>) -> bool {
        let Some(path) = self.problem.path() else {
            return false;
        };
        is_held_or_removed(facts.cluster, &path) || last_repair_of_workers(facts, &path) >= Some(self.wall)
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
