//! A queue with one line for each distinct placement request. If a request is not met, its whole line is skipped.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use pando_protocol::ids::{NodeName, Path};
use pando_protocol::spec::Label;

use super::placement_request::{PlacementRequest, open_nodes};
use crate::state::cluster::{Cluster, Node};
use crate::state::queries::free;
use crate::state::subtree::entries_within;

/// A position in a queue. The lowest ticket goes first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ticket {
    /// Whether the ticket has low priority, and so comes after all tickets that do not yield.
    pub yields: bool,
    pub order: u64,
    pub path: Path,
}

/// The members that wait for free slots. A member with alternative requests is in several lines.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct RequestQueue {
    lines: OrdMap<Arc<PlacementRequest>, OrdSet<Ticket>>,
    entries: OrdMap<Path, (Ticket, Vec<Arc<PlacementRequest>>)>,
}

impl RequestQueue {
    /// Replaces the entry of a member; `None` removes it.
    pub(super) fn set(&mut self, path: &Path, entry: Option<(Ticket, Vec<PlacementRequest>)>) {
        self.remove(path);
        let Some((turn, requests)) = entry else { return };
        let mut shared = Vec::with_capacity(requests.len());
        for request in requests {
            let request =
                self.lines.get_key_value(&request).map_or_else(|| Arc::new(request), |(known, _)| known.clone());
            self.lines.entry(request.clone()).or_default().insert(turn.clone());
            shared.push(request);
        }
        self.entries.insert(path.clone(), (turn, shared));
    }

    fn remove(&mut self, path: &Path) {
        // Removing from a shared map copies nodes even if the key is missing.
        let Some((turn, requests)) = self.entries.get(path).cloned() else { return };
        self.entries.remove(path);
        for request in requests {
            let Some(line) = self.lines.get_mut(&request) else { continue };
            line.remove(&turn);
            if line.is_empty() {
                self.lines.remove(&request);
            }
        }
    }

    pub(super) fn contains(&self, path: &Path) -> bool {
        self.entries.contains_key(path)
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(super) fn lines(&self) -> impl Iterator<Item = (&PlacementRequest, &OrdSet<Ticket>)> {
        self.lines.iter().map(|(request, line)| (request.as_ref(), line))
    }

    /// The entries at and below `top`.
    pub fn within<'a>(&'a self, top: &'a Path) -> impl Iterator<Item = &'a Ticket> {
        entries_within(&self.entries, top).map(|(_, (turn, _))| turn)
    }

    /// Begins a pass over the entries that the queue has now.
    pub fn pass(&self, cluster: &Cluster) -> Pass {
        let mut requests = BTreeSet::new();
        if let Some((least, _)) = self.lines.get_min() {
            // The line of the empty request sorts first, and that request is met even if no node is up.
            requests.insert(least);
            open_nodes(cluster).for_each(|(_, node)| self.find_requests(node, &mut Vec::new(), &mut requests));
        }
        let head = |request: &Arc<PlacementRequest>| {
            Some((self.lines.get(request)?.get_min()?.clone(), Some(request.clone())))
        };
        Pass {
            heads: requests.into_iter().filter_map(head).collect(),
            lines: self.lines.clone(),
            last: None,
            node: None,
        }
    }

    /// Finds the requests whose first piece fits `node` and has a list of labels that begins with `labels`. The search
    /// follows the labels of the node, so it never visits the requests for other labels.
    fn find_requests<'a>(
        &'a self,
        node: &Node,
        labels: &mut Vec<Label>,
        found: &mut BTreeSet<&'a Arc<PlacementRequest>>,
    ) {
        let from = self.lines.range(Arc::new(PlacementRequest::least_with(labels))..);
        let mut from = from.filter_map(|(request, _)| Some((request, request.first()?))).peekable();
        if from.peek().is_none_or(|(_, piece)| !piece.labels.starts_with(labels)) {
            return;
        }
        found.extend(
            from.take_while(|(_, piece)| piece.labels == *labels && piece.slots <= free(node))
                .map(|(request, _)| request),
        );
        for label in &node.labels {
            if labels.last() < Some(label) {
                labels.push(label.clone());
                self.find_requests(node, labels, found);
                labels.pop();
            }
        }
    }
}

/// One pass over a queue, in the order of the tickets.
pub(crate) struct Pass {
    lines: OrdMap<Arc<PlacementRequest>, OrdSet<Ticket>>,
    /// The next ticket of each line that has not been skipped or finished.
    heads: BTreeSet<(Ticket, Option<Arc<PlacementRequest>>)>,
    last: Option<Ticket>,
    /// The only node whose free slots count. It is `None` if all nodes count.
    node: Option<NodeName>,
}

impl Pass {
    pub(super) fn only_on(self, node: NodeName) -> Self {
        Self { node: Some(node), ..self }
    }

    /// Makes the pass visit this entry even if its request is not met.
    pub fn include(&mut self, turn: &Ticket) {
        self.heads.insert((turn.clone(), None));
    }

    /// The next entry whose request is met now.
    pub fn next(&mut self, cluster: &Cluster) -> Option<Path> {
        loop {
            let (turn, request) = self.heads.pop_first()?;
            if let Some(request) = request {
                let narrowed = self.node.as_ref().map(|node| request.only_on(node));
                if !narrowed.as_ref().unwrap_or(&request).is_met(cluster) {
                    continue;
                }
                let next =
                    self.lines.get(&request).and_then(|line| line.range((Excluded(turn.clone()), Unbounded)).next());
                self.heads.extend(next.map(|next| (next.clone(), Some(request))));
            }
            if self.last.replace(turn.clone()).as_ref() != Some(&turn) {
                return Some(turn.path);
            }
        }
    }
}
