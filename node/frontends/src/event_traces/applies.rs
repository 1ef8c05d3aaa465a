//! Builds the trace of an applied spec.
//! The span `apply TREE` lasts until all children are ready. Each child that was not ready has a span inside it, which
//! shows what the child waited for.
//!
//! ```text
//!   apply t ────────────────────────────────────────
//!     ├─ child /t/a ─────────────
//!     │    ├─ place ─┤├─ start ─┤├─ become ready ─┤
//!     └─ child /t/b ───────────────────────────────
//! ```
//!
//! The spans are made from replicated events. Their ids derive from the cluster's name and from the number and time of
//! the event, so every voter makes the same spans, and any leader can export them. Without the time, the first trees of
//! all new clusters with one name would share a trace.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use pando_node_telemetry::traces::{Mark, Span, SpanKind, TraceContext, Value, moment};
use pando_protocol::ids::{Path, TreeName};
use pando_protocol::view::{Kind, TreeRow};
use pando_supervision::cluster::{ProcessPhase, Stage};
use pando_supervision::{Cluster, Event, EventKind, report};

/// The trace of a spec ends after this time, even if a child is not ready.
const TRACE_LIMIT: Duration = Duration::from_secs(600);

/// The specs that were applied and are not whole yet, at most one of each tree.
#[derive(Debug)]
pub struct Applies {
    cluster: String,
    open: BTreeMap<TreeName, TracedApply>,
}

#[derive(Debug)]
struct TracedApply {
    context: TraceContext,
    /// When it began: in cluster time, and for people.
    at: Duration,
    began: u64,
    text: String,
    /// Children that are to become ready.
    awaited: HashMap<Path, Child>,
    children: u64,
}

/// A child on its way.
#[derive(Debug)]
struct Child {
    context: TraceContext,
    /// What it is about now, and since when.
    step: &'static str,
    since: u64,
    steps: u64,
    marks: Vec<Mark>,
    attributes: Vec<(&'static str, Value)>,
}

impl Applies {
    /// None yet, in the cluster of this name.
    pub fn new(cluster: String) -> Self {
        Self {
            cluster,
            open: BTreeMap::new(),
        }
    }

    /// Drops all open traces, because events were missed.
    pub fn forget(&mut self) {
        self.open.clear();
    }

    /// Returns the spans that an event ends. `state` is the state after the event, or a later one.
    pub fn handle_event(&mut self, event: &Event, state: &Cluster) -> Vec<Span> {
        let mut ended = self.expire(event.at);
        let Some(path) = &event.path else { return ended };
        match event.kind {
            EventKind::TreeApplied => {
                ended.extend(self.give_up(&path.tree(), event.wall, "another spec was applied"));
                let apply = TracedApply::new(&self.cluster, event, path, state);
                self.open.insert(path.tree(), apply);
            }
            EventKind::TreeDeleted => ended.extend(self.give_up(&path.tree(), event.wall, "the tree was deleted")),
            EventKind::TreeFailed => ended.extend(self.give_up(&path.tree(), event.wall, "the tree failed")),
            _ => {}
        }
        if let Some(apply) = self.open.get_mut(&path.tree()) {
            ended.extend(apply.handle_event(event, path));
            if apply.awaited.is_empty() {
                ended.extend(
                    self.open
                        .remove(&path.tree())
                        .map(|apply| apply.end(&path.tree(), event.wall, None)),
                );
            }
        }
        ended
    }

    /// The cluster time at which to call [`Self::expire`] next. It is `None` if no trace is open.
    pub fn next_deadline(&self) -> Option<Duration> {
        self.open.values().map(|apply| apply.at + TRACE_LIMIT).min()
    }

    /// Ends the traces of trees that are not whole after ten minutes. It uses cluster time, because the wall clock may
    /// jump.
    pub fn expire(&mut self, now: Duration) -> Vec<Span> {
        let late = self.open.iter().filter(|(_, apply)| apply.at + TRACE_LIMIT <= now);
        let late: Vec<(TreeName, u64)> = late.map(|(tree, apply)| (tree.clone(), apply.began)).collect();
        let limit = u64::try_from(TRACE_LIMIT.as_millis()).unwrap_or(u64::MAX);
        let give_up = |(tree, began): (TreeName, u64)| {
            self.give_up(&tree, began.saturating_add(limit), "ten minutes have passed")
        };
        late.into_iter().flat_map(give_up).collect()
    }

    fn give_up(&mut self, tree: &TreeName, wall: u64, why: &str) -> Vec<Span> {
        let Some(mut apply) = self.open.remove(tree) else {
            return Vec::new();
        };
        let missing: BTreeMap<Path, Child> = std::mem::take(&mut apply.awaited).into_iter().collect();
        let mut ended = Vec::new();
        for (path, child) in &missing {
            ended.push(child.step(apply.context, wall, Some(why.to_owned())));
            ended.push(child.end(
                apply.context,
                apply.began,
                path,
                wall,
                Some(format!("it is not ready: {why}")),
            ));
        }
        let first = missing
            .keys()
            .next()
            .map(|path| format!(", {path} first"))
            .unwrap_or_default();
        let error = format!(
            "{why}, and {} of {} children are not ready{first}",
            missing.len(),
            apply.children
        );
        ended.push(apply.end(tree, wall, Some(error)));
        ended
    }
}

impl TracedApply {
    fn new(cluster: &str, event: &Event, root: &Path, state: &Cluster) -> Self {
        let context = TraceContext::of((cluster, event.number, event.wall));
        let is_awaited = |row: &TreeRow| {
            let is_older = |phase: &ProcessPhase| match phase {
                ProcessPhase::Assigned(run) => matches!(run.stage, Stage::Ready { .. }) && run.since < event.at,
                ProcessPhase::Pending(_) | ProcessPhase::Down(_) => false,
            };
            let is_ready = || row.alive == row.configured;
            let is_there = || state.process(&row.path).is_some_and(|process| is_older(&process.phase));
            row.kind == Kind::Process && row.configured > 0 && !(is_ready() && is_there())
        };
        let rows = report::tree(state, Some(root)).into_iter().filter(is_awaited);
        let child = |row: TreeRow| {
            let context = context.child_of(row.path.as_str());
            let marks = Vec::new();
            let attributes = vec![("pando.path", Value::from(row.path.to_string()))];
            (
                row.path,
                Child {
                    context,
                    step: "place",
                    since: event.wall,
                    steps: 0,
                    marks,
                    attributes,
                },
            )
        };
        let awaited: HashMap<Path, Child> = rows.map(child).collect();
        let children = awaited.len() as u64;
        Self {
            context,
            at: event.at,
            began: event.wall,
            text: event.sentence().into_owned(),
            awaited,
            children,
        }
    }

    fn handle_event(&mut self, event: &Event, path: &Path) -> Vec<Span> {
        let mut ended = Vec::new();
        let Some(child) = self.awaited.get_mut(path) else {
            return ended;
        };
        let next = match event.kind {
            EventKind::ChildAssigned => "start",
            EventKind::ChildStarted => "become ready",
            EventKind::ChildReady => "",
            EventKind::ChildExited => "place",
            // An operator or a supervisor took it down: it is waited for no more.
            EventKind::MemberStopped | EventKind::MemberQuarantined => "",
            EventKind::ChildWaiting => {
                child.marks.push(mark_of(event));
                return ended;
            }
            _ => return ended,
        };
        child.marks.push(mark_of(event));
        if let Some(node) = &event.node {
            child.attributes.retain(|(name, _)| *name != "pando.node");
            child.attributes.push(("pando.node", Value::from(node.to_string())));
        }
        let error = (event.kind == EventKind::ChildExited).then(|| event.sentence().into_owned());
        if next != child.step {
            ended.push(child.step(self.context, event.wall, error));
            child.step = next;
            child.since = event.wall;
            child.steps += 1;
        }
        if next.is_empty()
            && let Some(child) = self.awaited.remove(path)
        {
            ended.push(child.end(self.context, self.began, path, event.wall, None));
        }
        ended
    }

    fn end(&self, tree: &TreeName, wall: u64, error: Option<String>) -> Span {
        Span {
            context: self.context,
            parent: None,
            kind: SpanKind::Internal,
            name: format!("apply {tree}"),
            start: moment(self.began),
            end: moment(wall),
            attributes: vec![
                ("pando.tree", Value::from(tree.to_string())),
                ("pando.change", Value::from(self.text.clone())),
                ("pando.children", Value::from(self.children)),
            ],
            marks: Vec::new(),
            error,
        }
    }
}

impl Child {
    /// What it was about till now.
    fn step(&self, apply: TraceContext, wall: u64, error: Option<String>) -> Span {
        Span {
            context: apply.child_of((self.context.span, self.steps)),
            parent: Some(self.context.span),
            kind: SpanKind::Internal,
            name: self.step.to_owned(),
            start: moment(self.since),
            end: moment(wall),
            attributes: self.attributes.clone(),
            marks: Vec::new(),
            error,
        }
    }

    fn end(&self, apply: TraceContext, began: u64, path: &Path, wall: u64, error: Option<String>) -> Span {
        Span {
            context: self.context,
            parent: Some(apply.span),
            kind: SpanKind::Internal,
            name: format!("child {path}"),
            start: moment(began),
            end: moment(wall),
            attributes: self.attributes.clone(),
            marks: self.marks.clone(),
            error,
        }
    }
}

fn mark_of(event: &Event) -> Mark {
    Mark {
        at: moment(event.wall),
        name: event.kind.as_str().to_owned(),
        text: event.sentence().into_owned(),
    }
}
