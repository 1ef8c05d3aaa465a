//! Finds children that would wait for each other forever, through `after` and the start order of groups.

use std::collections::{BTreeMap, BTreeSet};

use super::{SpecMistake, SupervisorSpec, TreeSpec, Work};
use crate::types::ids::{Path, TreeName};

/// An event in the start of a member that other members can wait for.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Milestone {
    Starts(Path),
    IsReady(Path),
}

/// What each milestone waits for.
type Waits = BTreeMap<Milestone, Vec<Milestone>>;

/// The most members of a cycle that a refusal names.
const SHOWN: usize = 12;

/// Finds a cycle of start dependencies that applying `spec` would create. `other` looks up the specs of the other trees
/// on which it depends.
pub fn find_cycle<'s>(spec: &'s TreeSpec, other: impl Fn(&TreeName) -> Option<&'s TreeSpec>) -> Option<SpecMistake> {
    let after = &spec.policies.after;
    after.keys().next()?;
    let mut waits = Waits::new();
    let mut seen = BTreeSet::from([spec.name.clone()]);
    let mut trees = vec![spec];
    while let Some(tree) = trees.pop() {
        add_supervisor(&Path::root(&tree.name), &tree.root, &mut waits);
        for (at, dependencies) in &tree.policies.after {
            waits
                .entry(Milestone::Starts(at.clone()))
                .or_default()
                .extend(dependencies.iter().cloned().map(Milestone::IsReady));
            trees.extend(
                dependencies
                    .iter()
                    .map(Path::tree)
                    .filter(|name| seen.insert(name.clone()))
                    .filter_map(|name| other(&name)),
            );
        }
    }
    let mut cycle = search(&waits, after.keys().cloned().map(Milestone::Starts).collect())?;
    let first = cycle.iter().position(|path| after.contains_key(path)).unwrap_or(0);
    cycle.rotate_left(first);
    cycle.dedup();
    let at = cycle.first()?.clone();
    let others: Vec<&str> = cycle.iter().filter(|path| **path != at).map(Path::as_str).collect();
    let shown = others
        .iter()
        .copied()
        .take(SHOWN)
        .chain((others.len() > SHOWN).then_some("..."));
    let chain = [at.as_str()]
        .into_iter()
        .chain(shown)
        .chain([at.as_str()])
        .collect::<Vec<_>>()
        .join(" → ");
    let what = format!("a cycle, in which each member waits for the next: {chain}; remove one of the dependencies");
    Some(SpecMistake {
        at,
        key: "after".into(),
        what,
    })
}

fn add_supervisor(at: &Path, spec: &SupervisorSpec, waits: &mut Waits) {
    let mut earlier = None;
    for child in &spec.children {
        let path = at.child(&child.id);
        let starts = Milestone::Starts(path.clone());
        let is_ready = Milestone::IsReady(path.clone());
        let previous = earlier.replace(is_ready.clone());
        let in_order = if spec.strategy.is_group() { previous } else { None };
        waits
            .entry(starts.clone())
            .or_default()
            .extend(in_order.into_iter().chain([Milestone::Starts(at.clone())]));
        waits.entry(is_ready.clone()).or_default().push(starts);
        waits.entry(Milestone::IsReady(at.clone())).or_default().push(is_ready);
        match &child.work {
            Work::Supervisor(below) => add_supervisor(&path, below, waits),
            Work::Pool(_) => child
                .as_supervisor()
                .iter()
                .for_each(|pool| add_supervisor(&path, pool, waits)),
            Work::Process(_) => {}
        }
    }
}

/// Finds a cycle in `waits` by a depth-first search from `starts`. It uses an explicit stack, because recursion could
/// overflow on a long chain of dependencies.
fn search(waits: &Waits, starts: Vec<Milestone>) -> Option<Vec<Path>> {
    let mut entered = BTreeSet::new();
    let mut left = BTreeSet::new();
    let mut trail = Vec::new();
    let mut untried = vec![starts.iter()];
    loop {
        match untried.last_mut()?.next() {
            None => {
                untried.pop();
                left.extend(trail.pop());
            }
            Some(next) if entered.insert(next) => {
                trail.push(next);
                untried.push(waits.get(next).map(|all| all.iter()).unwrap_or_default());
            }
            Some(next) if left.contains(next) => {}
            Some(next) => {
                let cycle = trail.into_iter().skip_while(|passed| *passed != next);
                return Some(
                    cycle
                        .map(|(Milestone::Starts(path) | Milestone::IsReady(path))| path.clone())
                        .collect(),
                );
            }
        }
    }
}
