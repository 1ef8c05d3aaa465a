//! Queues the members that wait for free slots, grouped by the slots and node labels that they need.
//! That need is their placement request. Members with the same request share a sub-queue called a *line*. If no node
//! meets a request, its whole line is skipped.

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

/// The sort key of a member in a queue. The member with the lowest key goes first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ticket {
    /// Whether the entry has low priority, and so comes after all entries for which this is false.
    pub yields: bool,
    pub order: u64,
    pub path: Path,
}

/// The members that wait for free slots, in one sub-queue for each distinct placement request. A member that could use
/// any of several requests is in the sub-queue of each.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct RequestQueue {
    lines: OrdMap<Arc<PlacementRequest>, OrdSet<Ticket>>,
    entries: OrdMap<Path, (Ticket, Vec<Arc<PlacementRequest>>)>,
}

impl RequestQueue {
    /// Replaces the entry of a member; `None` removes it.
    pub(super) fn set(&mut self, path: &Path, entry: Option<(Ticket, Vec<PlacementRequest>)>) {
        self.remove(path);
        let Some((ticket, requests)) = entry else { return };
        let mut shared = Vec::with_capacity(requests.len());
        for request in requests {
            let request = self
                .lines
                .get_key_value(&request)
                .map_or_else(|| Arc::new(request), |(known, _)| known.clone());
            self.lines.entry(request.clone()).or_default().insert(ticket.clone());
            shared.push(request);
        }
        self.entries.insert(path.clone(), (ticket, shared));
    }

    fn remove(&mut self, path: &Path) {
        // Look the key up before removing it, because `remove` copies parts of a shared map even for a missing key.
        let Some((ticket, requests)) = self.entries.get(path).cloned() else {
            return;
        };
        self.entries.remove(path);
        for request in requests {
            let Some(line) = self.lines.get_mut(&request) else {
                continue;
            };
            line.remove(&ticket);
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
        entries_within(&self.entries, top).map(|(_, (ticket, _))| ticket)
    }

    /// Begins an iteration over the waiting members in queue order. It skips the members for which no node has enough
    /// free slots.
    pub fn pass(&self, cluster: &Cluster) -> Pass {
        let mut requests = BTreeSet::new();
        if let Some((least, _)) = self.lines.get_min() {
            // Collect the placement requests that some node may meet. A request for no slots at all is met even if no
            // node is up, so the search through the nodes below could miss it. Such a request sorts first, so always
            // include the first one.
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

    /// Adds to `found` the placement requests for which `node` may have the labels and the free slots. If a request
    /// asks for several blocks of slots, only the first is checked.
    ///
    /// One call handles the requests that require exactly `labels`, and then recurses with each further label of the
    /// node appended. For a node with the labels `a` and `b`, that visits `[]`, `[a]`, `[a, b]` and `[b]`. So requests
    /// for labels that the node lacks cost no time.
    fn find_requests<'a>(
        &'a self,
        node: &Node,
        labels: &mut Vec<Label>,
        found: &mut BTreeSet<&'a Arc<PlacementRequest>>,
    ) {
        let from = self.lines.range(Arc::new(PlacementRequest::least_with(labels))..);
        let mut from = from
            .filter_map(|(request, _)| Some((request, request.first()?)))
            .peekable();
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

/// One iteration over a [`RequestQueue`] in queue order. It skips the entries for which too few slots are free.
pub(crate) struct Pass {
    lines: OrdMap<Arc<PlacementRequest>, OrdSet<Ticket>>,
    /// The members that the iteration may yield next, sorted by their position in the queue. Of the members that need
    /// the same slots and labels, only the first is listed, together with that need. If the nodes cannot meet the need,
    /// all those members are skipped at once.
    heads: BTreeSet<(Ticket, Option<Arc<PlacementRequest>>)>,
    last: Option<Ticket>,
    /// The only node whose free slots count. It is `None` if all nodes count.
    node: Option<NodeName>,
}

impl Pass {
    pub(super) fn only_on(self, node: NodeName) -> Self {
        Self {
            node: Some(node),
            ..self
        }
    }

    /// Makes the iteration yield this entry even if too few slots seem to be free for it.
    pub fn include(&mut self, ticket: &Ticket) {
        self.heads.insert((ticket.clone(), None));
    }

    /// The next entry whose request is met now.
    pub fn next(&mut self, cluster: &Cluster) -> Option<Path> {
        loop {
            let (ticket, request) = self.heads.pop_first()?;
            if let Some(request) = request {
                let narrowed = self.node.as_ref().map(|node| request.only_on(node));
                if !narrowed.as_ref().unwrap_or(&request).is_met(cluster) {
                    continue;
                }
                let next = self
                    .lines
                    .get(&request)
                    .and_then(|line| line.range((Excluded(ticket.clone()), Unbounded)).next());
                self.heads.extend(next.map(|next| (next.clone(), Some(request))));
            }
            if self.last.replace(ticket.clone()).as_ref() != Some(&ticket) {
                return Some(ticket.path);
            }
        }
    }
}
