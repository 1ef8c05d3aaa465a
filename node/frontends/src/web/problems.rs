//! Turns the list of problems into the cards of the overview. It adds quiet cards for what operators have asked for.

use std::sync::Arc;

use maud::{Html, html};
use pando_node_api::problems;
use pando_protocol::ids::Path;
use pando_protocol::job::JobAction;
use pando_protocol::mail::MailboxRow;
use pando_protocol::problem::{Problem, ProblemKind, Severity, TOO_MANY};
use pando_protocol::view::{Kind, NodeRow, NodeState, State, TreeRow, Verdict};
use pando_supervision::Cluster;
use pando_supervision::cluster::Member;

use super::action::PageAction;
use super::address::PageAddress;
use super::pages::PageVisit;
use super::survey::StateSurvey;
use super::widgets::{PageTone, counted, sentence, variant_name};

/// The overview has at most this many cards. Further problems are counted.
const CARDS: usize = 20;

/// The problems of a cluster, the worst first.
pub struct ProblemList {
    pub all: Vec<Problem>,
    pub first: Vec<ProblemCard>,
    /// What the voter has found, also outside the path of the callers.
    pub review: Arc<problems::ProblemList>,
}

/// One card of the overview.
pub struct ProblemCard {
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

pub fn show(survey: &StateSurvey, review: Arc<problems::ProblemList>) -> ProblemList {
    let all = review.within(survey.within.as_ref());
    let cluster = &survey.cluster;
    let cards = all
        .iter()
        .map(|problem| card(cluster, problem))
        .chain(survey.nodes().iter().filter_map(planned_for_node))
        .chain(survey.rows().iter().filter_map(|row| planned_for_member(cluster, row)))
        .chain(survey.mailboxes().iter().filter(|row| row.paused).map(paused_mailbox));
    let first = cards.take(CARDS).collect();
    ProblemList { all, first, review }
}

/// The problems of one node or member, for its own page.
pub fn banners(subject: &str, visit: &PageVisit) -> Html {
    html! {
        @for problem in visit.survey.problems().all.iter().filter(|problem| problem.subject == subject) {
            p class={ "banner " (tone(problem).class()) } { (sentence(&capitalized(&problem.summary()))) }
        }
    }
}

fn tone(problem: &Problem) -> PageTone {
    match problem.severity {
        Severity::Critical => PageTone::Bad,
        Severity::Warning => PageTone::Warning,
    }
}

fn label(problem: &Problem) -> String {
    problem.kind.replace('_', " ")
}

/// Begins a sentence with a capital letter, unless its first word may be a name.
fn capitalized(text: &str) -> String {
    text.strip_prefix("the ")
        .map_or_else(|| text.to_owned(), |rest| format!("The {rest}"))
}

fn card(cluster: &Cluster, problem: &Problem) -> ProblemCard {
    let Problem {
        kind,
        subject,
        title,
        cause,
        action,
        ..
    } = problem;
    let node = subject
        .parse()
        .ok()
        .filter(|node: &pando_protocol::ids::NodeName| cluster.nodes.contains_key(node));
    let address = match (problem.path(), node) {
        (Some(path), _) if problem.id.starts_with("mailbox:") => PageAddress::at("mailbox", &path),
        (Some(path), _) => PageAddress::at("tree", &path),
        (None, Some(node)) => PageAddress::of_node(&node),
        (None, None) => PageAddress::of(if kind == TOO_MANY { "trees" } else { "nodes" }),
    };
    ProblemCard {
        tone: tone(problem),
        label: label(problem),
        title: if title == cause {
            format!("{subject}: {}", label(problem))
        } else {
            title.clone()
        },
        address,
        facts: vec![("Why", cause.clone()), ("To do", action.clone())],
        since: Some(problem.since),
        stderr: problem.stderr.clone(),
        action: problem
            .path()
            .and_then(|path| button(cluster, ProblemKind::of(problem), path)),
    }
}

fn button(cluster: &Cluster, kind: ProblemKind, path: Path) -> Option<PageAction> {
    let is_pool = cluster
        .supervisor(&path)
        .is_some_and(|pool| pool.is_pool && pool.is_up());
    Some(match kind {
        ProblemKind::Failed if is_pool => PageAction::Start(path),
        ProblemKind::Failed | ProblemKind::Crashing => PageAction::Restart(path),
        ProblemKind::StoppedByRule => PageAction::Start(path),
        ProblemKind::JobFailed if cluster.is_excused(&path) => return None,
        ProblemKind::JobFailed | ProblemKind::JobMissed if cluster.run(&path).is_none() => {
            PageAction::Job(path, JobAction::Run)
        }
        ProblemKind::UpdateHalted if !cluster.rollouts.scopes().get(&path)?.is_revert => {
            PageAction::Revert(Path::root(&path.tree()))
        }
        ProblemKind::DeadLetters if cluster.mailbox(&path)?.closed.is_some() => PageAction::PurgeDead(path),
        ProblemKind::DeadLetters | ProblemKind::KeysHeld => PageAction::Redrive(path),
        _ => return None,
    })
}

fn quiet(label: String, title: String, address: PageAddress, action: Option<PageAction>) -> ProblemCard {
    ProblemCard {
        tone: PageTone::Quiet,
        label,
        title,
        address,
        facts: Vec::new(),
        since: None,
        stderr: String::new(),
        action,
    }
}

fn planned_for_node(row: &NodeRow) -> Option<ProblemCard> {
    let name = &row.name;
    let state = variant_name(row.state);
    let action = match row.state {
        NodeState::Up | NodeState::Down | NodeState::Unreachable => return None,
        NodeState::Leaving => None,
        NodeState::Draining | NodeState::Drained => Some(PageAction::Undrain(name.clone())),
    };
    let facts = Vec::from_iter((row.children > 0).then(|| {
        (
            "Now",
            format!("It still has {}.", counted(row.children, "child", "children")),
        )
    }));
    Some(ProblemCard {
        facts,
        ..quiet(
            state.clone(),
            format!("Node {name} is {state}"),
            PageAddress::of_node(name),
            action,
        )
    })
}

fn planned_for_member(cluster: &Cluster, row: &TreeRow) -> Option<ProblemCard> {
    let path = &row.path;
    let (label, phrase, action) = match row.verdict {
        _ if cluster
            .rollouts
            .scopes()
            .get(path)
            .is_some_and(|rollout| rollout.halted.is_none()) =>
        {
            ("updating", "is being updated", None)
        }
        Verdict::Short if row.state == State::Running && cluster.is_job(path) => {
            ("running", "is a job that has not ended yet", None)
        }
        Verdict::Short if row.kind == Kind::Process => ("starting", "is not ready yet", None),
        Verdict::Stopped if row.state == State::Waiting => (
            "paused",
            "is paused",
            Some(PageAction::Job(cluster.owner_of_schedule(path), JobAction::Resume)),
        ),
        Verdict::Stopped if cluster.member(path).is_some_and(Member::is_held) => (
            "stopped",
            "was stopped by an operator",
            Some(PageAction::Start(path.clone())),
        ),
        _ => return None,
    };
    let progress = if label == "updating" { row.waiting.clone() } else { None };
    let facts = Vec::from_iter(progress.map(|progress| ("Now", progress)));
    Some(ProblemCard {
        facts,
        ..quiet(
            label.into(),
            format!("{path} {phrase}"),
            PageAddress::at("tree", path),
            action,
        )
    })
}

fn paused_mailbox(row: &MailboxRow) -> ProblemCard {
    let title = format!(
        "{} is paused with {}",
        row.path,
        counted(row.waiting, "waiting message", "waiting messages")
    );
    quiet(
        "paused".into(),
        title,
        PageAddress::at("mailbox", &row.path),
        Some(PageAction::Resume(row.path.clone())),
    )
}
