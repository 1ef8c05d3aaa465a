//! Defines a placement request: the free slots that a child or group needs before placement tries it.
//!
//! A request only filters which waiting children are tried. It may ask for less than placement really needs, which
//! merely causes an attempt that fails. It must never ask for more, or a child would wait although it fits.

use std::collections::{BTreeMap, BTreeSet};

use pando_protocol::added::Feature;
use pando_protocol::codec;
use pando_protocol::ids::{NodeName, Path};
use pando_protocol::spec::{Label, NodeAbilities};

use super::Ticket;
use crate::instrumentation::count_visit;
use crate::state::cluster::{Cluster, Node};
use crate::state::groups::{colocated_by, is_apart, processes_to_start};
use crate::state::queries::{free, has_its_last_run, is_to_run};

/// The free slots that must exist before it is worth trying to place a child or group, such as "three times 2 slots on
/// a node with the label `gpu`". Each [`Piece`] is a block of slots on one node, paired with how many such blocks are
/// needed.
///
/// The piece with the most labels comes first. The default request is empty and is always met.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PlacementRequest(Vec<(Piece, u64)>);

/// A number of free slots on a single node, and the conditions that this node must meet.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Piece {
    /// The labels that the node must have, sorted.
    pub labels: Vec<Label>,
    pub slots: u64,
    /// The only node that may provide the slots. It is `None` if any node may.
    node: Option<NodeName>,
    /// The newest spec feature that the processes use, and that the node's version must support.
    feature: Option<Feature>,
    /// What the node must be able to enforce.
    abilities: NodeAbilities,
}

impl PlacementRequest {
    /// The free slots that a process needs to start, or that a group which is not colocated needs for all its members.
    pub fn to_start(cluster: &Cluster, path: &Path) -> Self {
        if let Some(process) = cluster.process(path) {
            return if process.reservation.is_some() {
                Self::default()
            } else {
                Piece::of(cluster, [path], None).into()
            };
        }
        Self::of_all(cluster, &processes_to_start(cluster, path))
    }

    /// The request for placing all these processes at once.
    pub fn of_all(cluster: &Cluster, starting: &[Path]) -> Self {
        if any_has_reservation(cluster, starting) {
            return Self::default();
        }
        if let [only] = starting {
            return Piece::of(cluster, [only], None).into();
        }
        let mut together: BTreeMap<Path, Vec<&Path>> = BTreeMap::new();
        for path in starting {
            together
                .entry(colocated_by(cluster, path).unwrap_or_else(|| path.clone()))
                .or_default()
                .push(path);
        }
        let mut pieces = BTreeMap::new();
        for paths in together.into_values() {
            *pieces.entry(Piece::of(cluster, paths, None)).or_default() += 1;
        }
        let mut pieces: Vec<(Piece, u64)> = pieces.into_iter().collect();
        pieces.sort_by_key(|(piece, _)| std::cmp::Reverse((piece.labels.len(), piece.slots)));
        Self(pieces)
    }

    /// The free slots that would let waiting children of a colocated supervisor start. Any one of the returned requests
    /// is enough: slots for all its children on one node, or slots for one waiting child or group on the node of the
    /// running children.
    pub fn to_start_together(cluster: &Cluster, by: &Path, waiters: &BTreeSet<Ticket>) -> Vec<Self> {
        let starts_nothing = |Ticket { path, .. }: &Ticket| {
            cluster.supervisor(path).is_some() && processes_to_start(cluster, path).is_empty()
        };
        if waiters.iter().any(starts_nothing) {
            return vec![Self::default()];
        }
        Self::together(cluster, by, |node, _| {
            let beside = |Ticket { path, .. }: &Ticket| match cluster.process(path) {
                Some(_) => Piece::of(cluster, [path], Some(node)),
                None => Piece::of(cluster, &processes_to_start(cluster, path), Some(node)),
            };
            waiters.iter().map(beside).collect()
        })
    }

    /// The free slots that would let the children of a colocated supervisor move from several nodes to one. Any one of
    /// the returned requests is enough: slots for all children on any node, or slots for the missing children on a node
    /// that already runs some.
    pub fn to_gather(cluster: &Cluster, by: &Path) -> Vec<Self> {
        if !is_apart(cluster, by) {
            return vec![Self::default()];
        }
        Self::together(cluster, by, |node, all| {
            let rest = all
                .iter()
                .filter(|path| cluster.run(path).is_none_or(|run| run.node != *node));
            [Piece::of(cluster, rest, Some(node))].into()
        })
    }

    fn together(cluster: &Cluster, by: &Path, beside: impl Fn(&NodeName, &[Path]) -> BTreeSet<Piece>) -> Vec<Self> {
        let mut all = cluster.walk(by);
        if any_has_reservation(cluster, &all) {
            return vec![Self::default()];
        }
        let nodes: BTreeSet<&NodeName> = all.iter().filter_map(|path| Some(&cluster.run(path)?.node)).collect();
        all.retain(|path| is_to_run(cluster, path) && !has_its_last_run(cluster, path));
        let pieces = nodes.into_iter().flat_map(|node| beside(node, &all));
        pieces.chain([Piece::of(cluster, &all, None)]).map(Self::from).collect()
    }

    /// Adds up needs for slots, labels and abilities into one request that a single node must meet. It covers the
    /// processes in `paths` and the requests in `others`. Each of those requests comes with the number of children that
    /// have it.
    pub fn on_one_node<'a>(
        cluster: &Cluster,
        paths: impl Iterator<Item = &'a Path>,
        others: impl Iterator<Item = (&'a Self, usize)>,
    ) -> Self {
        let mut all = Piece::of(cluster, paths, None);
        for (request, times) in others {
            for (piece, count) in &request.0 {
                all.labels.extend(piece.labels.iter().cloned());
                all.feature = all.feature.max(piece.feature);
                all.abilities = all.abilities.union(piece.abilities);
                all.slots += piece.slots * count * times as u64;
            }
        }
        all.labels.sort();
        all.labels.dedup();
        all.into()
    }

    /// A copy of the request that only this node can meet.
    pub fn only_on(&self, node: &NodeName) -> Self {
        Self(
            self.0
                .iter()
                .map(|(piece, count)| {
                    (
                        Piece {
                            node: Some(node.clone()),
                            ..piece.clone()
                        },
                        *count,
                    )
                })
                .collect(),
        )
    }

    /// A dummy request for no slots on a node with these labels. Requests are sorted by labels first and then by slots.
    /// So a range search that starts at the dummy finds the requests for these labels, the smallest first.
    pub fn least_with(labels: &[Label]) -> Self {
        Self(vec![(
            Piece {
                labels: labels.to_vec(),
                ..Piece::default()
            },
            0,
        )])
    }

    pub fn first(&self) -> Option<&Piece> {
        self.0.first().map(|(piece, _)| piece)
    }

    /// Whether the nodes have the free slots that this request asks for. Each block of slots must fit on suitable nodes
    /// as often as it is needed, and these nodes must have enough free slots for all blocks together.
    pub fn is_met(&self, cluster: &Cluster) -> bool {
        count_visit();
        let has_enough = |(piece, count): &(Piece, u64)| {
            adds_up_to(
                *count,
                open_nodes(cluster).map(|(name, node)| piece.times_on(name, node).min(*count)),
            )
        };
        let useful =
            open_nodes(cluster).filter(|(name, node)| self.0.iter().any(|(piece, _)| piece.times_on(name, node) > 0));
        let slots: u64 = self.0.iter().map(|(piece, count)| piece.slots * count).sum();
        self.0.iter().all(has_enough) && adds_up_to(slots, useful.map(|(_, node)| free(node)))
    }
}

impl From<Piece> for PlacementRequest {
    fn from(piece: Piece) -> Self {
        Self(vec![(piece, 1)])
    }
}

impl Piece {
    /// The slots, labels and abilities that one node must have to run all processes among `paths` together.
    fn of<'a>(cluster: &Cluster, paths: impl IntoIterator<Item = &'a Path>, node: Option<&NodeName>) -> Self {
        let mut labels = BTreeSet::new();
        let mut slots = 0;
        let mut feature = None;
        let mut abilities = NodeAbilities::default();
        let mut node = node;
        for process in paths.into_iter().filter_map(|path| cluster.process(path)) {
            node = node.or(process.only_node());
            labels.extend(&process.spec.place.require);
            feature = feature.max(codec::newest_demand(&process.spec));
            abilities = abilities.union(process.spec.needed_abilities());
            slots += u64::from(process.spec.slots);
        }
        Self {
            labels: labels.into_iter().cloned().collect(),
            slots,
            node: node.cloned(),
            feature,
            abilities,
        }
    }

    fn times_on(&self, name: &NodeName, node: &Node) -> u64 {
        let suits = self.node.as_ref().is_none_or(|only| only == name)
            && self.feature.is_none_or(|feature| feature.since <= node.rules)
            && node.can_enforce(self.abilities)
            && self.labels.iter().all(|label| node.labels.contains(label));
        if suits {
            free(node).checked_div(self.slots).unwrap_or(u64::MAX)
        } else {
            0
        }
    }
}

/// The nodes that accept new runs, because they are up and not drained.
pub(crate) fn open_nodes(cluster: &Cluster) -> impl Iterator<Item = (&NodeName, &Node)> {
    cluster
        .nodes
        .iter()
        .map(|(name, node)| (name, node.as_ref()))
        .filter(|(_, node)| node.current.is_some() && !node.drained)
}

/// Whether the sum of `amounts` reaches `needed`. It reads no further than necessary.
fn adds_up_to(needed: u64, mut amounts: impl Iterator<Item = u64>) -> bool {
    let mut sum = 0;
    needed == 0
        || amounts.any(|amount| {
            sum += amount;
            sum >= needed
        })
}

fn any_has_reservation(cluster: &Cluster, paths: &[Path]) -> bool {
    paths.iter().any(|path| {
        cluster
            .process(path)
            .is_some_and(|process| process.reservation.is_some())
    })
}
