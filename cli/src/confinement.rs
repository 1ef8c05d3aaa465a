//! Warns if the children of a spec are less confined than the spec says, or if their home folder changes.

use std::collections::BTreeMap;

use pando_protocol::ids::Path;
use pando_protocol::message::{Difference, DifferenceKind, Freshness};
use pando_protocol::safe_text::one_line;
use pando_protocol::spec::{CHANGED_HOME, Confine, Enforcement, Pool, ProcessSpec, TreeSpec, Work};
use pando_protocol::view::NodeRow;

use crate::connection::Connection;
use crate::stderr;

/// A warning names this many children or nodes, and counts the others.
const MOST_NAMES: usize = 3;

/// A process or pool of the spec.
type Child<'s> = (Path, &'s ProcessSpec);

/// Prints the warnings about a spec that is applied or compared.
pub async fn warn(connection: &Connection, spec: &TreeSpec, differences: &[Difference]) {
    let children = children_of(spec);
    let changes_home = differences.iter().any(|one| has_key(one, CHANGED_HOME));
    if !changes_home && children.iter().all(|(_, spec)| spec.confine == Confine::Never) {
        return;
    }
    // This is only advice, so the command goes on without an answer.
    let nodes = connection.nodes(Freshness::Stale).await;
    let nodes = nodes.map(|read| read.value).unwrap_or_default();
    let mut warnings = about_nodes(&children, &nodes);
    warnings.extend(about_placement(&children, &nodes));
    warnings.extend(about_homes(&children, differences, &nodes));
    for warning in warnings {
        stderr::eprint_message(format_args!("pando: warning: {}", one_line(&warning)));
    }
}

/// Says how to postpone the restart of a database. After an apply, this advice would only cause a second restart.
pub fn advise_postponing(spec: &TreeSpec, differences: &[Difference]) {
    if let Some(warning) = about_staying(&children_of(spec), differences) {
        stderr::eprint_message(format_args!("pando: warning: {}", one_line(&warning)));
    }
}

fn children_of(spec: &TreeSpec) -> Vec<Child<'_>> {
    let children = spec.children().into_iter();
    children
        .filter_map(|(path, child)| match &child.work {
            Work::Process(process) | Work::Pool(Pool { process, .. }) => Some((path, &**process)),
            Work::Supervisor(_) => None,
        })
        .collect()
}

/// One warning for each shortcoming, with all nodes that have it.
fn about_nodes(children: &[Child<'_>], nodes: &[NodeRow]) -> Vec<String> {
    let mut found: BTreeMap<Shortcoming<'_>, (Vec<&str>, Vec<&str>)> = BTreeMap::new();
    for node in nodes {
        let Some(enforces) = node.enforces.as_deref() else {
            continue;
        };
        for (path, spec) in children.iter().filter(|(_, spec)| may_run_on(spec, node)) {
            for shortcoming in Shortcoming::all_of(enforces, spec) {
                let (names, paths) = found.entry(shortcoming).or_default();
                names.push(node.name.as_str());
                paths.push(path.as_str());
            }
        }
    }
    let describe = |(shortcoming, (names, paths))| Shortcoming::describe(shortcoming, &listed(names), &listed(paths));
    found.into_iter().map(describe).collect()
}

/// A way in which a node protects a child less than its spec asks for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Shortcoming<'n> {
    CannotConfine(&'n str),
    Exposes(&'n str),
    RunsAsRoot,
}

impl<'n> Shortcoming<'n> {
    fn all_of(enforces: &'n Enforcement, spec: &ProcessSpec) -> Vec<Self> {
        let Some(node) = enforces.confinement.as_ref().filter(|node| node.applies_to(spec)) else {
            return Vec::new();
        };
        let mut all = Vec::new();
        match (&node.problem, &node.exposed) {
            (Some(_), _) if spec.confine == Confine::Always => return all,
            (Some(why), _) => all.push(Self::CannotConfine(why)),
            (None, Some(what)) => all.push(Self::Exposes(what)),
            (None, None) => {}
        }
        if enforces.abilities.user && node.child_user.is_none() && spec.user().is_none() {
            all.push(Self::RunsAsRoot);
        }
        all
    }

    fn describe(self, nodes: &str, children: &str) -> String {
        match self {
            Self::CannotConfine(why) => format!("{children} will not be confined on {nodes}, because {why}"),
            Self::Exposes(what) => format!("confinement does not protect {nodes} from {children}: {what}"),
            Self::RunsAsRoot => format!(
                "{children} will run as root on {nodes}, and root can escape its confinement: set the key user, or start \
                 the nodes with --child-user"
            ),
        }
    }
}

/// Names the children with `confine = true` that no node can take.
fn about_placement(children: &[Child<'_>], nodes: &[NodeRow]) -> Option<String> {
    let is_refused = |spec: &ProcessSpec| {
        let mut candidates = nodes.iter().filter(|node| may_run_on(spec, node)).peekable();
        let has_problem = |node: &NodeRow| {
            let confinement = node
                .enforces
                .as_ref()
                .and_then(|enforces| enforces.confinement.as_ref());
            confinement.is_some_and(|confinement| confinement.problem.is_some())
        };
        spec.confine == Confine::Always && candidates.peek().is_some() && candidates.all(has_problem)
    };
    let refused = children.iter().filter(|(_, spec)| is_refused(spec));
    let refused = Vec::from_iter(refused.map(|(path, _)| path.as_str()));
    (!refused.is_empty()).then(|| {
        format!(
            "{} cannot run, because no suitable node can confine children: `pando node limits` says why",
            listed(refused)
        )
    })
}

/// Names the processes that gain or lose their own home. On `pando dev`, only those with `confine = true` have one.
fn about_homes(children: &[Child<'_>], differences: &[Difference], nodes: &[NodeRow]) -> Vec<String> {
    let is_dev = |node: &NodeRow| {
        let confinement = node
            .enforces
            .as_ref()
            .and_then(|enforces| enforces.confinement.as_ref());
        confinement.is_some_and(|confinement| confinement.only_if_required)
    };
    let is_dev = !nodes.is_empty() && nodes.iter().all(is_dev);
    let specs = BTreeMap::from_iter(children.iter().map(|(path, spec)| (path, *spec)));
    let (mut gaining, mut losing) = (Vec::new(), Vec::new());
    for difference in differences {
        let declared = specs.get_key_value(&difference.path);
        let Some((path, spec)) = declared.or_else(|| specs.get_key_value(&difference.path.parent()?)) else {
            continue;
        };
        let is_ignored = is_dev && spec.confine != Confine::Always;
        let changes = if has_key(difference, CHANGED_HOME) {
            !is_ignored
        } else {
            // The key has then changed between `true` and `"if_possible"`.
            is_dev && has_key(difference, "confine") && spec.has_own_home()
        };
        if changes && spec.has_own_home() && !is_ignored {
            gaining.push(path.as_str());
        } else if changes {
            losing.push(path.as_str());
        }
    }
    let gains = "becomes .home in the child's folder, which lacks the files of the old home: if the child needs them, \
                 copy them, or set confine = false";
    let loses =
        "is no longer .home in the child's folder: if the child needs the files there, copy them to its new home";
    let both = [(gaining, gains), (losing, loses)].into_iter();
    both.filter(|(paths, _)| !paths.is_empty())
        .map(|(paths, what)| format!("the HOME of {} {what}", listed(paths)))
        .collect()
}

/// Names the children with `place.stay` that restart to become confined. Such a child has no second copy.
fn about_staying(children: &[Child<'_>], differences: &[Difference]) -> Option<String> {
    let restarts = |path: &Path| {
        let is_own = |one: &&Difference| one.what == DifferenceKind::Restarted && one.path.is_within(path);
        differences.iter().filter(is_own).any(|one| has_key(one, "confine"))
    };
    let mut staying = Vec::new();
    for (path, spec) in children {
        if spec.place.stay && spec.confine != Confine::Never && restarts(path) {
            staying.push(path.as_str());
        }
    }
    (!staying.is_empty()).then(|| {
        format!(
            "confinement needs a restart of {}: to postpone that for a database, set confine = false for it",
            listed(staying)
        )
    })
}

fn has_key(difference: &Difference, key: &str) -> bool {
    difference.keys.iter().any(|changed| changed == key)
}

fn may_run_on(spec: &ProcessSpec, node: &NodeRow) -> bool {
    let has_labels = spec
        .place
        .require
        .iter()
        .all(|one| node.labels.contains(&one.to_string()));
    has_labels && spec.place.node.as_ref().is_none_or(|only| *only == node.name)
}

/// The names without repetitions, such as `n1, n2, n3 and 4 more`.
fn listed(mut names: Vec<&str>) -> String {
    names.sort_unstable();
    names.dedup();
    match names.as_slice() {
        [first @ .., last] if (2..=MOST_NAMES).contains(&names.len()) => format!("{} and {last}", first.join(", ")),
        all if all.len() > MOST_NAMES => {
            format!("{} and {} more", all[..MOST_NAMES].join(", "), all.len() - MOST_NAMES)
        }
        all => all.concat(),
    }
}
