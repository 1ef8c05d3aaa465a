//! Defines the input from which the problems are found.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::time::Duration;

use pando_protocol::ids::{Incarnation, NodeName, Path};
use pando_protocol::trouble::Trouble;
use pando_supervision::{Cluster, Event, EventKind};

use super::downtimes::Downtimes;
use super::failing_nodes::HealthyWorkers;
use super::lost_nodes::LostNodes;

/// What one voter knows at one moment.
pub struct Observations<'a> {
    /// The voter.
    pub own: &'a NodeName,
    /// The state, with its time carried on to now.
    pub cluster: &'a Cluster,
    /// Milliseconds since the Unix epoch.
    pub wall: u64,
    /// Whether a leader with a majority keeps the state current.
    pub has_leader: bool,
    /// The troubles, each with its beginning if that is known.
    pub troubles: &'a [(Trouble, Option<u64>)],
    /// How many commands this voter has skipped, because a rule panicked.
    pub panics: u64,
}

/// The observations, with an index of the events.
pub(super) struct Facts<'a> {
    pub seen: &'a Observations<'a>,
    pub cluster: &'a Cluster,
    /// When the number of panics last rose.
    pub last_panic: Option<u64>,
    /// The cluster time at which this voter first saw each run stopping.
    pub stopping_since: BTreeMap<Incarnation, Duration>,
    pub lost_nodes: LostNodes<'a>,
    pub healthy_workers: HealthyWorkers,
    downtimes: OnceCell<Downtimes<'a>>,
    fresh_starts: OnceCell<BTreeMap<&'a Path, u64>>,
    newest: OnceCell<BTreeMap<&'a str, BTreeMap<EventKind, &'a Event>>>,
}

impl<'a> Facts<'a> {
    pub fn new(
        seen: &'a Observations<'a>,
        last_panic: Option<u64>,
        known_stops: &BTreeMap<Incarnation, Duration>,
    ) -> Self {
        let cluster = seen.cluster;
        let stopping = cluster
            .members
            .values()
            .filter_map(|member| member.run())
            .filter(|run| run.stopping.is_some());
        let since = |run| (run, known_stops.get(&run).copied().unwrap_or(cluster.head.now));
        let stopping_since = stopping.map(|run| since(run.incarnation)).collect();
        Self {
            seen,
            cluster,
            last_panic,
            stopping_since,
            lost_nodes: LostNodes::of(cluster),
            healthy_workers: HealthyWorkers::default(),
            fresh_starts: OnceCell::new(),
            newest: OnceCell::new(),
            downtimes: OnceCell::new(),
        }
    }

    pub fn downtimes(&self) -> &Downtimes<'a> {
        self.downtimes.get_or_init(|| Downtimes::of(self.cluster))
    }

    /// When a request has last given a fresh start to the member at `path` and to all below it.
    pub fn last_fresh_start(&self, path: &Path) -> Option<u64> {
        let times = self.fresh_starts.get_or_init(|| {
            let mut times = BTreeMap::new();
            for event in self.cluster.events.values() {
                if matches!(
                    event.kind,
                    EventKind::MemberRestarted | EventKind::MemberStopped | EventKind::TreeCleared
                ) && let Some(path) = &event.path
                {
                    times.insert(path, event.wall);
                }
            }
            times
        });
        times.get(path).copied()
    }

    /// The newest event of this kind about a path or a node.
    pub fn last_event(&self, kind: EventKind, subject: &str) -> Option<&'a Event> {
        let newest = self.newest.get_or_init(|| {
            let mut newest = BTreeMap::<_, BTreeMap<_, _>>::new();
            for event in self.cluster.events.values() {
                let subject = event
                    .path
                    .as_ref()
                    .map(Path::as_str)
                    .or(event.node.as_ref().map(NodeName::as_str));
                newest
                    .entry(subject.unwrap_or_default())
                    .or_default()
                    .insert(event.kind, &**event);
            }
            newest
        });
        newest.get(subject)?.get(&kind).copied()
    }

    /// When the newest event of this kind happened at `path`.
    pub fn time_of(&self, kind: EventKind, path: &Path) -> Option<u64> {
        self.last_event(kind, path.as_str()).map(|event| event.wall)
    }

    /// The time that has passed since a cluster time.
    pub fn age(&self, at: Duration) -> Duration {
        self.cluster.head.now.saturating_sub(at)
    }

    /// A cluster time as a time of the wall clock.
    pub fn wall_of(&self, at: Duration) -> u64 {
        self.seen.wall.saturating_sub(self.age(at).as_millis() as u64)
    }

    /// The time that has passed since a time of the wall clock.
    pub fn since(&self, wall: u64) -> Duration {
        Duration::from_millis(self.seen.wall.saturating_sub(wall))
    }
}
