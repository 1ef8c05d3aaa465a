//! Finds the problems of a cluster, with their causes and remedies.

mod mailboxes;

use std::collections::BTreeMap;
use std::sync::Arc;

use pando_node_consensus::troubles::TroubleKind;
use pando_protocol::cause::{CauseChain, CauseClass};
use pando_protocol::ids::Path;
use pando_protocol::job::JobAction;
use pando_protocol::trouble::Trouble;
use pando_protocol::view::{Kind, NodeRow, NodeState, State, TreeRow, Verdict};
use pando_supervision::cluster::{DownReason, HistoryEntry, Member, ProcessPhase};
use pando_supervision::{Cluster, EventKind};

pub use self::mailboxes::blockage;
use self::mailboxes::of_mailbox;
use super::action::PageAction;
use super::address::PageAddress;
use super::survey::StateSurvey;
use super::widgets::{PageTone, counted, variant_name};

/// Only this many problems are explained. The others are counted.
const EXPLAINED: usize = 20;
/// Failures belong to the same problem if less than this many milliseconds lie between them.
const SAME_PROBLEM_WITHIN: u64 = 300_000;

/// The problems of a cluster, the worst first.
pub struct ProblemList {
    /// How many need attention. What an operator has stopped, paused or drained does not count.
    pub count: usize,
    pub first: Vec<ClusterProblem>,
    /// The tone and the label of the worst problem at or below each path that has one.
    pub worst: BTreeMap<Path, (PageTone, String)>,
}

/// One thing that is wrong.
pub struct ClusterProblem {
    pub tone: PageTone,
    pub label: String,
    pub title: String,
    pub address: PageAddress,
    /// Sentences with their headings, such as "Why".
    pub facts: Vec<(&'static str, String)>,
    /// When it began, in milliseconds since the Unix epoch.
    pub since: Option<u64>,
    pub stderr: String,
    pub action: Option<PageAction>,
}

impl ClusterProblem {
    fn new(tone: PageTone, label: &str, title: String, address: PageAddress) -> Self {
        Self {
            tone,
            label: label.into(),
            title,
            address,
            facts: Vec::new(),
            since: None,
            stderr: String::new(),
            action: None,
        }
    }

    fn fact(mut self, heading: &'static str, text: impl Into<String>) -> Self {
        self.facts.push((heading, text.into()));
        self
    }

    fn since(self, since: Option<u64>) -> Self {
        Self { since, ..self }
    }

    fn helped_by(self, action: PageAction) -> Self {
        Self { action: Some(action), ..self }
    }
}

pub fn find(survey: &StateSurvey) -> ProblemList {
    let mut all: Vec<_> = survey.leader.is_none().then(no_leader).into_iter().collect();
    let since = |trouble: &Trouble| survey.trends.read().trouble_since(&trouble.kind, &trouble.node);
    all.extend(survey.troubles.iter().map(|trouble| of_trouble(trouble, since(trouble))));
    all.extend(survey.nodes().iter().filter_map(|row| of_node(&survey.cluster, row)));
    all.extend(survey.rows().iter().filter_map(|row| of_update(&survey.cluster, row)));
    let members = troubled_members(survey);
    all.extend(members.iter().take(EXPLAINED).filter_map(|trouble| of_member(survey, trouble)));
    all.extend(survey.mailboxes().iter().flat_map(|row| of_mailbox(survey, row)));
    let of_members = members.iter().map(|trouble| (trouble.row.path.clone(), trouble.tone, trouble.label()));
    let of_others = all.iter().filter_map(|one| Some((one.address.path().ok()?, one.tone, one.label.clone())));
    let worst = worst_below(of_members.chain(of_others));
    let tones =
        all.iter().map(|problem| problem.tone).chain(members.iter().skip(EXPLAINED).map(|trouble| trouble.tone));
    let count = tones.filter(|tone| *tone != PageTone::Quiet).count();
    all.sort_by_key(|problem| problem.tone);
    all.truncate(EXPLAINED);
    ProblemList { count, first: all, worst }
}

/// Of equally bad problems, the first counts.
fn worst_below(problems: impl Iterator<Item = (Path, PageTone, String)>) -> BTreeMap<Path, (PageTone, String)> {
    let mut worst = BTreeMap::<Path, (PageTone, String)>::new();
    for (path, tone, label) in problems.filter(|(_, tone, _)| *tone < PageTone::Quiet) {
        for at in std::iter::successors(Some(path), Path::parent) {
            if worst.get(&at).is_some_and(|(known, _)| *known <= tone) {
                break;
            }
            worst.insert(at, (tone, label.clone()));
        }
    }
    worst
}

/// When the newest event of this kind happened at `path`.
fn last_event(cluster: &Cluster, kind: EventKind, path: &Path) -> Option<u64> {
    cluster
        .events
        .values()
        .rev()
        .find(|event| event.kind == kind && event.path.as_ref() == Some(path))
        .map(|event| event.wall)
}

/// When the present series of failures of a member began.
fn failing_since(cluster: &Cluster, path: &Path) -> Option<u64> {
    let is_failure = |entry: &&Arc<HistoryEntry>| {
        entry.cause.innermost().is_some_and(|cause| !matches!(cause.class, CauseClass::Stopped | CauseClass::Normal))
    };
    let mut failures =
        cluster.member(path)?.history.iter().rev().skip_while(|entry| !is_failure(entry)).filter(is_failure);
    let mut since = failures.next()?.first;
    for earlier in failures {
        if earlier.last + SAME_PROBLEM_WITHIN < since {
            break;
        }
        since = earlier.first;
    }
    Some(since)
}

fn no_leader() -> ClusterProblem {
    ClusterProblem::new(PageTone::Bad, "no leader", "No leader answers".into(), PageAddress::of("nodes"))
        .fact("Why", "An election is under way, or this node cannot reach a majority of the voters.")
        .fact("To do", "If this lasts, start the missing voters or repair the network between them.")
}

fn of_trouble(trouble: &Trouble, since: Option<u64>) -> ClusterProblem {
    let Trouble { kind, node, message, advice, .. } = trouble;
    let (tone, title) = match TroubleKind::of(trouble) {
        Some(TroubleKind::LogStalled) => (PageTone::Bad, "The log commits nothing".into()),
        Some(TroubleKind::VoterBehind) => (PageTone::Bad, format!("Voter {node} falls behind")),
        Some(TroubleKind::TcpBlocked) => (PageTone::Bad, format!("The TCP port of {node} is blocked")),
        Some(TroubleKind::SlowDisk) => (PageTone::Warning, format!("The disk of {node} is slow")),
        Some(TroubleKind::WrongClock) => (PageTone::Warning, format!("The clock of {node} is wrong")),
        Some(TroubleKind::BrokenLink) => (PageTone::Warning, format!("Node {node} has a broken link")),
        Some(TroubleKind::ServiceFull) => (PageTone::Bad, format!("Node {node} has too many connections")),
        Some(TroubleKind::CertificateExpires) => {
            (PageTone::Warning, format!("The certificate of {node} must be renewed"))
        }
        Some(TroubleKind::TwinRefused) => (PageTone::Bad, format!("A second process has run as {node}")),
        Some(TroubleKind::ForeignNode) => (PageTone::Bad, format!("Node {node} belongs to another cluster")),
        None if kind == "token_expires" => (PageTone::Warning, "A token expires soon".into()),
        None => (PageTone::Warning, format!("Node {node} is in trouble")),
    };
    let (first, rest) = advice.split_at_checked(1).unwrap_or_default();
    ClusterProblem::new(tone, &kind.replace('_', " "), title, PageAddress::of_node(node))
        .fact("Why", message)
        .fact("To do", format!("{}{rest}.", first.to_uppercase()))
        .since(since)
}

fn of_node(cluster: &Cluster, row: &NodeRow) -> Option<ClusterProblem> {
    let (name, state) = (&row.name, variant_name(row.state));
    let title = format!("Node {name} is {state}");
    let problem = ClusterProblem::new(PageTone::of_node(row.state), &state, title, PageAddress::of_node(name));
    let children = counted(row.children, "child", "children");
    let event = (row.state != NodeState::Up)
        .then(|| cluster.events.values().rev().find(|event| event.path.is_none() && event.node.as_ref() == Some(name)))
        .flatten();
    let why =
        || event.map_or_else(|| "It has no session with the leader.".into(), |event| event.sentence().into_owned());
    let problem = problem.since(event.map(|event| event.wall));
    Some(match row.state {
        NodeState::Up => return None,
        NodeState::Down if cluster.head.leadership.members.contains_key(name) => problem.fact("Why", why()).fact(
            "To do",
            format!("Start {name} again soon. The cluster works only while a majority of its voters is up."),
        ),
        NodeState::Down => problem
            .fact("Why", why())
            .fact("To do", format!("Start {name} again. If it is gone for good, run `pando node remove {name}`.")),
        NodeState::Unreachable => {
            problem.fact("Why", format!("It is silent, and {children} may still run there.")).fact(
                "To do",
                format!("Bring {name} back. If its machine is gone, run `pando node remove {name} --dead`."),
            )
        }
        NodeState::Leaving => problem.fact("Why", format!("It is shutting down, and still has to stop {children}.")),
        NodeState::Draining => problem
            .fact("Next", format!("{children} must still move to other nodes."))
            .helped_by(PageAction::Undrain(name.clone())),
        NodeState::Drained => problem.helped_by(PageAction::Undrain(name.clone())),
    })
}

fn of_update(cluster: &Cluster, row: &TreeRow) -> Option<ClusterProblem> {
    let (path, progress) = (&row.path, row.waiting.as_ref()?);
    let rollout = cluster.rollouts.scopes().get(path)?;
    let address = PageAddress::at("tree", path);
    Some(match &rollout.halted {
        None => ClusterProblem::new(PageTone::Quiet, "updating", format!("{path} is being updated"), address)
            .fact("Now", progress),
        Some(why) => ClusterProblem::new(PageTone::Bad, "halted", format!("The update of {path} has halted"), address)
            .since(last_event(cluster, EventKind::UpdateHalted, path))
            .fact("Why", why)
            .fact("To do", "Revert to the previous spec, or apply a corrected one.")
            .helped_by(PageAction::Revert(Path::root(&path.tree()))),
    })
}

/// A member with a problem of its own. It stands for the other workers of its pool that have the same one.
struct MemberTrouble<'a> {
    row: &'a TreeRow,
    tone: PageTone,
    phrase: &'static str,
    others: usize,
}

impl MemberTrouble<'_> {
    /// A word for the supervisors above it.
    fn label(&self) -> String {
        match self.row.verdict {
            Verdict::Failed => "failed child".into(),
            verdict if PageTone::of_verdict(verdict) != self.tone => "unwell child".into(),
            verdict => variant_name(verdict),
        }
    }
}

fn troubled_members(survey: &StateSurvey) -> Vec<MemberTrouble<'_>> {
    let (mut found, mut of_pools) = (Vec::<MemberTrouble<'_>>::new(), BTreeMap::<_, usize>::new());
    for row in survey.rows() {
        // A supervisor that is not running explains the state of everything below it.
        if found.last().is_some_and(|last| last.row.state != State::Running && row.path.is_within(&last.row.path)) {
            continue;
        }
        let Some((tone, phrase)) = judge(&survey.cluster, row) else { continue };
        let key = (row.path.as_str().strip_suffix(row.path.name()), phrase);
        if let Some(first) = of_pools.get(&key) {
            found[*first].others += 1;
            continue;
        }
        if row.path.parent().and_then(|parent| survey.cluster.supervisor(&parent)).is_some_and(|parent| parent.is_pool)
        {
            of_pools.insert(key, found.len());
        }
        found.push(MemberTrouble { row, tone, phrase, others: 0 });
    }
    found.sort_by_key(|trouble| (trouble.tone, trouble.row.verdict != Verdict::Failed));
    found
}

/// Whether a member, or one below it, needs attention.
pub fn has_problem(cluster: &Cluster, row: &TreeRow) -> bool {
    judge(cluster, row).map_or(PageTone::of_verdict(row.verdict), |(tone, _)| tone) < PageTone::Quiet
}

fn judge(cluster: &Cluster, row: &TreeRow) -> Option<(PageTone, &'static str)> {
    if row.kind == Kind::Supervisor && row.state == State::Running {
        return None;
    }
    let is_stopped_by_rule =
        || cluster.process(&row.path).is_some_and(|process| process.phase == ProcessPhase::Down(DownReason::Rule));
    let phrase = match row.verdict {
        Verdict::Failed => "has failed",
        Verdict::Short if row.state == State::Running && cluster.is_job(&row.path) => {
            return Some((PageTone::Quiet, "is a job that has not ended yet"));
        }
        Verdict::Stopped if row.state == State::Waiting => "is paused",
        Verdict::Unreachable => "is unreachable",
        _ if cluster.run(&row.path).is_some_and(pando_supervision::cluster::Run::fails_a_check) => {
            return Some((PageTone::Bad, "fails its health check"));
        }
        Verdict::Looping => "keeps failing",
        Verdict::Waiting => "cannot start yet",
        Verdict::Churning => "restarted in the last minute",
        Verdict::Short => "is not ready",
        Verdict::Quarantined => "is quarantined",
        Verdict::Stopped if cluster.member(&row.path).is_some_and(Member::is_held) => "was stopped by an operator",
        Verdict::Stopped if is_stopped_by_rule() => return Some((PageTone::Warning, "was stopped by an on_exit rule")),
        Verdict::Stopped | Verdict::Healthy => return None,
    };
    Some((PageTone::of_verdict(row.verdict), phrase))
}

fn of_member(survey: &StateSurvey, trouble: &MemberTrouble<'_>) -> Option<ClusterProblem> {
    let MemberTrouble { row, tone, phrase, others } = *trouble;
    let (path, explanation) = (&row.path, survey.explain(&row.path).ok()?);
    let mut problem = ClusterProblem::new(
        tone,
        &variant_name(row.verdict),
        format!("{path} {phrase}"),
        PageAddress::at("tree", path),
    );
    if let Some(pool) = path.parent().filter(|_| others > 0) {
        problem.title += &format!(", like {} of its pool", counted(others, "other worker", "other workers"));
        problem.address = PageAddress::at("tree", &pool);
    }
    problem.action = match row.verdict {
        Verdict::Failed if survey.cluster.is_job(path) => {
            row.node.is_none().then(|| PageAction::Job(path.clone(), JobAction::Run))
        }
        Verdict::Stopped if row.state == State::Waiting => Some(PageAction::Job(path.clone(), JobAction::Resume)),
        Verdict::Failed if others > 0 => path.parent().map(PageAction::Start),
        Verdict::Looping if others > 0 => path.parent().map(PageAction::Restart),
        Verdict::Failed | Verdict::Looping => Some(PageAction::Restart(path.clone())),
        Verdict::Stopped => Some(PageAction::Start(path.clone())),
        _ => None,
    };
    if tone == PageTone::Quiet {
        return Some(problem);
    }
    if let Some(reason) = row.waiting.as_ref().filter(|_| row.verdict == Verdict::Waiting) {
        return Some(problem.fact("Waits", reason).since(last_event(&survey.cluster, EventKind::ChildWaiting, path)));
    }
    let began = |kind| last_event(&survey.cluster, kind, path);
    problem.since = match row.verdict {
        Verdict::Unreachable => began(EventKind::ChildUnreachable),
        Verdict::Quarantined => began(EventKind::MemberQuarantined),
        _ if survey.cluster.run(path).is_some_and(pando_supervision::cluster::Run::fails_a_check) => {
            began(EventKind::ChildUnhealthy)
        }
        Verdict::Short => began(EventKind::ChildAssigned),
        _ => {
            // A supervisor fails long after the child that caused it began to fail.
            let culprit = explanation.last.as_ref().and_then(CauseChain::innermost).map_or(path, |cause| &cause.path);
            began(EventKind::WorkerSick)
                .filter(|_| row.restart_rate == 0)
                .or_else(|| failing_since(&survey.cluster, culprit))
        }
    };
    if let Some(cause) =
        explanation.last.as_ref().and_then(CauseChain::innermost).filter(|cause| cause.class != CauseClass::Stopped)
    {
        let whose = if cause.path == *path { String::new() } else { format!("{}: ", cause.path) };
        let mailbox = survey.cluster.mailbox_of(path).and_then(|at| survey.cluster.mailbox(&at));
        let fails_while_running = mailbox.is_some_and(|mailbox| mailbox.failing.contains(path))
            || survey.cluster.run(path).is_some_and(pando_supervision::cluster::Run::fails_a_check);
        let is_the_reason = !fails_while_running
            && !matches!(row.verdict, Verdict::Short | Verdict::Unreachable | Verdict::Quarantined);
        problem = problem.fact(if is_the_reason { "Why" } else { "Last run" }, whose + &cause.message);
        problem.stderr.clone_from(&cause.stderr);
    }
    if row.verdict != Verdict::Failed || survey.cluster.is_job(path) {
        problem = problem.fact("Now", &explanation.now);
    }
    Some(if row.state == State::Running && row.waiting.is_none() {
        problem
    } else {
        problem.fact("Next", &explanation.next)
    })
}
