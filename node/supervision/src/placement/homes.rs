//! Ties a child with `place.stay` to the node on which it first runs. See `docs/data.md`.
//!
//! The tie begins with the assignment, because a node may be lost before it reports the start.

use std::collections::BTreeMap;

use pando_protocol::cause::ExitHow;
use pando_protocol::ids::{NodeName, Path, SessionId};
use pando_protocol::message::Difference;
use pando_protocol::rejection::Rejection;
use pando_protocol::spec::{Place, Pool, ProcessSpec, TreeSpec, Work};

use crate::state::agenda::FollowUp;
use crate::state::cluster::{Cluster, Home, HomeFolder, Process, Run, Stage, Tie};
use crate::state::history::never_ran;
use crate::state::intensity::pseudo_random;
use crate::state::run_end::RunEnd;
use crate::state::subtree::{entries_within, name_below};
use crate::state::transition::Transition;
use crate::versions::STAY_BEFORE_UPDATE;

impl Transition<'_> {
    /// Ties a child to whatever its folder on this node holds.
    pub fn set_home(&mut self, path: &Path, node: NodeName, is_tentative: bool) {
        let marker = self.new_marker(path);
        self.tie(
            path,
            node,
            Tie::Folder(HomeFolder {
                marker,
                marked_by: None,
                is_tentative,
                mismatch: None,
                has_returned: false,
            }),
        );
    }

    /// A number that no earlier folder of this path has.
    pub fn new_marker(&self, path: &Path) -> u64 {
        pseudo_random(path, self.wall().rotate_left(24) ^ self.cluster.head.next_incarnation)
    }

    pub fn tie(&mut self, path: &Path, node: NodeName, tie: Tie) {
        if self
            .process(path)
            .reservation
            .as_ref()
            .is_some_and(|place| place.node != node)
        {
            self.release_reservation(path);
        }
        self.process(path).home = Some(Box::new(Home { node, tie }));
    }

    pub fn untie(&mut self, path: &Path) {
        self.process(path).home = None;
        self.agenda.add(FollowUp::OfferFreeSlots);
    }

    /// Call this when a child gets a new run.
    pub(super) fn home_assigned(&mut self, path: &Path, node: &NodeName, session: SessionId) {
        // A child that waits for its update is placed by its old spec, and must not stay on a node that the new one excludes.
        let fits = |place: &Place| self.cluster.place_allows(place, node);
        let stays_after_update = self.cluster.staying_place(path).is_some_and(fits);
        let process = self.process(path);
        process
            .home
            .take_if(|home| matches!(home.tie, Tie::Upgrade(old) if old != session));
        if (process.spec.place.stay || stays_after_update) && process.home_folder().is_none() {
            self.set_home(path, node.clone(), true);
        }
    }

    /// Call this when a run has started. A run that is being stopped may have got another marker, or none.
    pub fn home_started(&mut self, path: &Path, run: &Run) {
        let process = self.process(path);
        if process.spec.place.stay
            && run.stopping.is_none()
            && process.may_run_on(&run.node)
            && let Some(folder) = process.home_folder_mut()
        {
            folder.marked_by.get_or_insert(run.incarnation);
            folder.is_tentative = false;
            self.forget_left_folder(path);
        }
    }

    /// Call this when a run has ended.
    pub fn home_left(&mut self, path: &Path, run: &Run, end: &RunEnd) {
        let never_ran = match end {
            RunEnd::NeverStarted => true,
            RunEnd::Exited { exit, .. } => matches!(exit.how, ExitHow::StartFailed(_)),
            RunEnd::Stopped { .. } | RunEnd::Lost { .. } => run.awaits_dependency(),
        };
        let Some(folder) = self.process(path).home_folder_mut() else {
            return;
        };
        folder.mismatch = None;
        if std::mem::take(&mut folder.is_tentative) && never_ran {
            return self.untie(path);
        }
        if !never_ran && self.process(path).only_node() == Some(&run.node) {
            self.forget_left_folder(path);
        }
        if !self.cluster.should_stay(path) {
            self.leave_folder(path);
            self.untie(path);
        }
    }

    /// Call this before a new spec takes effect. A child to which it gives `place.stay` stays where it has last run.
    /// Returns these children with their nodes.
    pub fn tie_to_last_nodes(&mut self, spec: &TreeSpec, differences: &[Difference]) -> BTreeMap<Path, NodeName> {
        // An upgrade may have been given up, so a new `place` wins over the wait for it.
        for Difference { path, .. } in differences
            .iter()
            .filter(|one| one.keys.iter().any(|key| key == "place"))
        {
            if self
                .cluster
                .process(path)
                .is_some_and(|process| process.home.is_some() && process.home_folder().is_none())
            {
                self.untie(path);
            }
        }
        let paths = Vec::from_iter(staying(spec).flat_map(|(top, _)| self.cluster.walk(&top)));
        let mut tied = BTreeMap::new();
        for path in paths {
            let is_new = |process: &Process| !process.spec.place.stay && process.home_folder().is_none();
            if self.cluster.process(&path).is_some_and(is_new)
                && let Some(node) = last_node(&self.cluster, &path)
                && !is_released_from(&self.cluster, &path, node)
            {
                tied.insert(path.clone(), node.clone());
                self.set_home(&path, node.clone(), false);
            }
        }
        tied
    }

    /// Frees the children of a tree from which a new spec has taken `place.stay`.
    pub fn untie_those_that_may_move(&mut self, root: &Path) {
        let tied = entries_within(&self.cluster.members, root)
            .filter(|(_, member)| member.process().and_then(Process::home_folder).is_some());
        for path in Vec::from_iter(tied.map(|(path, _)| path.clone())) {
            if !self.cluster.should_stay(&path) {
                self.leave_folder(&path);
                self.untie(&path);
            }
        }
    }
}

/// Whether the present spec would tie this child to `node`. If the child has no home, an operator has then released it.
fn is_released_from(cluster: &Cluster, path: &Path, node: &NodeName) -> bool {
    cluster
        .staying_place(path)
        .is_some_and(|place| cluster.place_allows(place, node))
}

/// Refuses a spec that keeps `place.stay`, but would part a child from its folder.
pub(crate) fn refuse_to_uproot(cluster: &Cluster, spec: &TreeSpec) -> Result<(), Rejection> {
    let mut shared_nodes = BTreeMap::new();
    for (top, work) in staying(spec) {
        let (Work::Process(new) | Work::Pool(Pool { process: new, .. })) = work else {
            continue;
        };
        let colocated = colocated_in(spec, &top);
        for path in cluster.walk(&top) {
            let Some((old, node)) = cluster.process(&path).zip(node_to_stay_on(cluster, &path, new)) else {
                continue;
            };
            let is_allowed = cluster.place_allows(&new.place, node);
            let why = if old.home_folder().is_some() && matches!(work, Work::Pool(_)) == (path == top) {
                format!(
                    "stays with its folder on {node}, and would get an empty one if count is added or removed: give the new child another id"
                )
            } else if !is_allowed && old.spec.place != new.place && cluster.run(&path).is_some() {
                format!(
                    "stays on {node}, which its new place excludes: to move it, stop it, copy its folder, apply the spec and run `pando rehome {path} --to NODE`"
                )
            } else if let Some(by) = &colocated
                && *shared_nodes.entry(by.clone()).or_insert(node) != node
            {
                format!("stays on {node}, but another child of {by} stays elsewhere: set colocate = false there")
            } else {
                continue;
            };
            return Err(Rejection::WrongState { path, why });
        }
    }
    Ok(())
}

/// The node on which a child stays if its next spec has `place.stay`. An operator may have moved or released its home
/// since its last run.
fn node_to_stay_on<'c>(cluster: &'c Cluster, path: &Path, next: &'c ProcessSpec) -> Option<&'c NodeName> {
    let process = cluster.process(path)?;
    match process.home_folder() {
        Some(_) => process.only_node(),
        None if process.spec.place.stay => next.place.node.as_ref(),
        None => {
            let last = last_node(cluster, path)?;
            let earlier = cluster.usable_folder(path).map(|left| &left.node);
            let mut nodes = std::iter::once(last).chain(earlier);
            nodes
                .find(|node| cluster.place_allows(&next.place, node))
                .or(Some(last))
        }
    }
}

/// The outermost supervisor above `path` that has `colocate` in this spec.
fn colocated_in(spec: &TreeSpec, path: &Path) -> Option<Path> {
    let mut at = Path::root(&spec.name);
    let mut supervisor = &spec.root;
    while !supervisor.colocate {
        let name = name_below(path, &at)?;
        if at.depth() + 1 >= path.depth() {
            return None;
        }
        let child = supervisor.children.iter().find(|child| child.id.as_str() == name)?;
        let Work::Supervisor(below) = &child.work else {
            return None;
        };
        at = at.child(&child.id);
        supervisor = below;
    }
    Some(at)
}

/// The node of the newest run that may have had a process, or else that of the current run.
pub(crate) fn last_node<'c>(cluster: &'c Cluster, path: &Path) -> Option<&'c NodeName> {
    let run = cluster.run(path);
    if let Some(run) = run.filter(|run| run.stage != Stage::Assigned) {
        return Some(&run.node);
    }
    let endings = cluster
        .member(path)?
        .history
        .iter()
        .filter_map(|entry| entry.cause.innermost());
    // The end of a cut-off copy may be recorded after that of its replacement.
    let newest = endings
        .filter(|cause| !never_ran(cause))
        .max_by_key(|cause| cause.incarnation);
    newest
        .and_then(|cause| cause.node.as_ref())
        .or(run.map(|run| &run.node))
}

impl Cluster {
    /// During a rolling update, a child stays if either its old or its new spec says so.
    pub(crate) fn should_stay(&self, path: &Path) -> bool {
        let present = self.process(path).map(|process| &process.spec);
        present
            .into_iter()
            .chain(self.wanted_spec(path))
            .any(|spec| spec.place.stay)
    }

    /// The `place` that makes a process stay. If the process waits for its update, that may be the one of its new spec.
    pub(crate) fn staying_place(&self, path: &Path) -> Option<&Place> {
        let process = self.process(path)?;
        if process.spec.place.stay {
            return Some(&process.spec.place);
        }
        if !self.follows(STAY_BEFORE_UPDATE) {
            return None;
        }
        self.wanted_spec(path)
            .map(|spec| &spec.place)
            .filter(|place| place.stay)
    }

    /// Whether `place` allows a node. An unknown node may have any labels.
    pub(crate) fn place_allows(&self, place: &Place, node: &NodeName) -> bool {
        let has_labels = self
            .nodes
            .get(node)
            .is_none_or(|known| place.require.is_subset(&known.labels));
        has_labels && place.node.as_ref().is_none_or(|named| named == node)
    }
}

fn staying(spec: &TreeSpec) -> impl Iterator<Item = (Path, &Work)> {
    let all = spec.children().into_iter().map(|(path, child)| (path, &child.work));
    all.filter(
        |(_, work)| matches!(work, Work::Process(process) | Work::Pool(Pool { process, .. }) if process.place.stay),
    )
}
