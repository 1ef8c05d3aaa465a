//! Caches the expensive reports for one version of the state. All open pages share it, so each report is made once.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
use std::time::Duration;

use pando_node_api::problems::ProblemSource;
use pando_node_api::{Inspection, Trends};
use pando_node_host::threads::Pool;
use pando_protocol::health::Health;
use pando_protocol::human;
use pando_protocol::ids::{NodeName, Path};
use pando_protocol::mail::MailboxRow;
use pando_protocol::rejection::Rejection;
use pando_protocol::trouble::Trouble;
use pando_protocol::view::{Explanation, NodeRow, TreeRow, Verdict};
use pando_supervision::tree::specs;
use pando_supervision::{Cluster, Event, mail, report};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::problems::{self, ProblemList};

/// Verdicts and rates change with time alone. An idle leader writes an entry a little more often than this.
const LIFETIME: Duration = Duration::from_secs(11);
/// While nothing happens, an open page is rendered again only this often.
const RENDERED_EVERY: Duration = Duration::from_secs(60);
/// If the state changes all the time, open pages share a survey for at least this long.
const SHARED_FOR: Duration = Duration::from_millis(200);
/// A survey of a large cluster is shared for this much longer for each member.
const SHARED_PER_MEMBER: Duration = Duration::from_micros(10);

/// The state at one moment. Its reports grow with the data, so call them only in the queue of long reads.
pub struct StateSurvey {
    /// The version of its pages. A survey that shows nothing new takes over the id of the one before.
    pub id: u64,
    /// The whole state. A page that lists something from it must ask [`Self::shows`].
    pub cluster: Cluster,
    /// The path to which the callers of this survey are limited.
    pub within: Option<Path>,
    pub trends: Trends,
    pub leader: Option<NodeName>,
    pub troubles: Vec<Trouble>,
    /// When it was taken, in milliseconds since the Unix epoch.
    pub wall: u64,
    applied: u64,
    taken: Instant,
    id_since: Instant,
    rows: OnceLock<Vec<TreeRow>>,
    nodes: OnceLock<Vec<NodeRow>>,
    mailboxes: OnceLock<Vec<MailboxRow>>,
    /// The places of the members with a mailbox in `rows`.
    mailbox_owners: OnceLock<BTreeMap<Path, usize>>,
    source: ProblemSource,
    problems: OnceLock<ProblemList>,
    explanations: Mutex<BTreeMap<Path, Arc<Explanation>>>,
}

impl StateSurvey {
    /// Whether its callers may see what is at `path`.
    pub fn shows(&self, path: &Path) -> bool {
        self.within.as_ref().is_none_or(|within| path.is_within(within))
    }

    /// The depth of the outermost members.
    pub fn top(&self) -> usize {
        self.within.as_ref().map_or(1, Path::depth)
    }

    /// The events, the oldest first.
    pub fn events(&self) -> impl DoubleEndedIterator<Item = &Event> {
        let is_shown = |event: &&Event| {
            event
                .path
                .as_ref()
                .map_or(self.within.is_none(), |path| self.shows(path))
        };
        self.cluster.events.values().map(|event| &**event).filter(is_shown)
    }

    /// All members, in tree order.
    pub fn rows(&self) -> &[TreeRow] {
        self.rows
            .get_or_init(|| report::tree(&self.cluster, self.within.as_ref()))
    }

    /// The member at `path` and those below it.
    pub fn subtree(&self, path: &Path) -> &[TreeRow] {
        let rows = self.rows();
        let rest = &rows[rows.iter().position(|row| row.path == *path).unwrap_or(rows.len())..];
        &rest[..rest.partition_point(|row| row.path.is_within(path))]
    }

    pub fn nodes(&self) -> &[NodeRow] {
        self.nodes.get_or_init(|| {
            if self.within.is_some() {
                Vec::new()
            } else {
                report::nodes(&self.cluster)
            }
        })
    }

    pub fn node(&self, name: &NodeName) -> Result<&NodeRow, Rejection> {
        self.nodes()
            .iter()
            .find(|row| row.name == *name)
            .ok_or_else(|| Rejection::NoSuchNode(name.clone()))
    }

    pub fn mailboxes(&self) -> &[MailboxRow] {
        self.mailboxes
            .get_or_init(|| mail::report::mailboxes(&self.cluster, self.within.as_ref()).unwrap_or_default())
    }

    pub fn mailbox(&self, path: &Path) -> Result<&MailboxRow, Rejection> {
        let found = self.mailboxes().iter().find(|row| row.path == *path);
        found.ok_or_else(|| Rejection::NoMailbox {
            path: path.clone(),
            nearest: None,
        })
    }

    pub fn problems(&self) -> &ProblemList {
        self.problems.get_or_init(|| problems::show(self, self.source.review()))
    }

    pub fn health(&self, row: &TreeRow) -> Health<'_> {
        self.problems().review.health.of(row)
    }

    /// The health of the process or pool that has this mailbox.
    pub fn health_of_mailbox(&self, path: &Path) -> Option<Health<'_>> {
        let owners = self.mailbox_owners.get_or_init(|| {
            let owners = self.rows().iter().enumerate().filter(|(_, row)| row.mailbox.is_some());
            owners.map(|(index, row)| (row.path.clone(), index)).collect()
        });
        Some(self.health(&self.rows()[*owners.get(path)?]))
    }

    pub fn explain(&self, path: &Path) -> Result<Arc<Explanation>, Rejection> {
        let mut known = self.explanations.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(explanation) = known.get(path) {
            return Ok(explanation.clone());
        }
        let nearest = || specs::nearest(&self.cluster, path).filter(|nearest| self.shows(nearest));
        let missing = || Rejection::NoSuchPath {
            path: path.clone(),
            nearest: nearest(),
        };
        let explanation = Arc::new(report::explain(&self.cluster, path).ok_or_else(missing)?);
        known.insert(path.clone(), explanation.clone());
        Ok(explanation)
    }

    /// Whether its pages also fit a later state. Problems, restarts and rates change with time, so pages that have them do not.
    fn still_shows(&self, later: &Cluster) -> bool {
        let is_calm = |row: &TreeRow| !matches!(row.verdict, Verdict::Churning | Verdict::Looping);
        let is_idle = |row: &MailboxRow| row.enqueued_per_minute + row.done_per_minute + row.in_flight == 0;
        let Cluster {
            head,
            members,
            nodes,
            mail,
            rollouts,
            timetable,
            ..
        } = &self.cluster;
        self.id_since.elapsed() < RENDERED_EVERY
            && (head.next_event, &head.leadership) == (later.head.next_event, &later.head.leadership)
            && members.ptr_eq(&later.members)
            && nodes.ptr_eq(&later.nodes)
            && mail.ptr_eq(&later.mail)
            && self.source.was_calm()
            && self.problems.get().is_none_or(|problems| problems.all.is_empty())
            && (rollouts, timetable) == (&later.rollouts, &later.timetable)
            && self.rows.get().is_none_or(|rows| rows.iter().all(is_calm))
            && self.mailboxes.get().is_none_or(|rows| rows.iter().all(is_idle))
    }
}

/// A survey, and the task that frees it at the end of its lifetime.
type CachedSurvey = (Weak<StateSurvey>, JoinSet<()>);

/// Holds the newest survey for each path to which callers are limited.
#[derive(Default)]
pub struct SurveyCache(Mutex<BTreeMap<Option<Path>, CachedSurvey>>);

impl SurveyCache {
    /// A survey of the current state. With `may_lag` it may be a moment old.
    pub fn current(
        &self,
        inspection: &Inspection<'_>,
        trends: &Trends,
        within: Option<&Path>,
        may_lag: bool,
    ) -> Arc<StateSurvey> {
        let applied = inspection.applied();
        let leader = inspection.view.leader.clone();
        let troubles = if within.is_some() {
            Vec::new()
        } else {
            inspection.troubles()
        };
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, (survey, _)| survey.strong_count() > 0);
        let newest = all.entry(within.cloned()).or_default();
        let previous = newest
            .0
            .upgrade()
            .filter(|survey| survey.leader == leader && survey.troubles == troubles);
        if let Some(survey) = previous.clone() {
            let shared_for = SHARED_FOR + SHARED_PER_MEMBER.mul_f64(survey.cluster.members.len() as f64);
            let age = survey.taken.elapsed();
            let is_unchanged = survey.applied == applied;
            if (may_lag && is_unchanged && age < LIFETIME) || ((may_lag || is_unchanged) && age < shared_for) {
                return survey;
            }
        }
        let cluster = inspection.cluster();
        let same = previous.filter(|survey| survey.still_shows(&cluster));
        let (id, id_since) = same.map_or_else(|| (rand::random(), Instant::now()), |same| (same.id, same.id_since));
        let survey = Arc::new(StateSurvey {
            id,
            id_since,
            cluster,
            leader,
            troubles,
            wall: human::now(),
            within: within.cloned(),
            trends: trends.clone(),
            applied,
            taken: Instant::now(),
            rows: OnceLock::new(),
            nodes: OnceLock::new(),
            mailboxes: OnceLock::new(),
            mailbox_owners: OnceLock::new(),
            source: inspection.problems(),
            problems: OnceLock::new(),
            explanations: Mutex::default(),
        });
        *newest = (Arc::downgrade(&survey), JoinSet::new());
        let kept = survey.clone();
        let keep = async move {
            sleep(LIFETIME).await;
            drop(kept);
        };
        newest.1.spawn_on(keep, &Pool::Read.handle());
        survey
    }
}
