//! Defines the children of a supervisor in start order. Finding or removing one child does not visit the others.

use std::fmt;
use std::ops::RangeInclusive;

use imbl::OrdMap;
use pando_protocol::ids::ChildId;
use serde::ser::SerializeSeq;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::state::subtree::ByText;

/// The children of a supervisor in start order. They are stored and compared as a plain list.
///
/// Each child has a position, and a later child has a higher one. Removing a child leaves a gap in the positions, but
/// loading a snapshot numbers them again without gaps. Positions can thus differ between voters, so code may only
/// compare them, and must not compute with them.
#[derive(Clone, Default)]
pub struct Children {
    ids: OrdMap<usize, ChildId>,
    positions: OrdMap<ChildId, usize>,
}

impl Children {
    /// The number of children.
    pub fn len(&self) -> usize {
        self.ids.len()
    }

    /// Whether there are no children.
    pub fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    /// The children in start order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &ChildId> {
        self.ids.values()
    }

    /// The child that starts first.
    pub fn first(&self) -> Option<&ChildId> {
        self.ids.get_min().map(|(_, id)| id)
    }

    /// Whether `id` is one of the children.
    pub fn contains(&self, id: &ChildId) -> bool {
        self.positions.contains_key(id)
    }

    pub(crate) fn position(&self, name: &str) -> Option<usize> {
        self.positions.get(&ByText(name)).copied()
    }

    pub(crate) fn positions(&self) -> impl Iterator<Item = usize> {
        self.ids.keys().copied()
    }

    pub(crate) fn at(&self, position: usize) -> Option<&ChildId> {
        self.ids.get(&position)
    }

    pub(crate) fn range(&self, positions: RangeInclusive<usize>) -> impl Iterator<Item = &ChildId> {
        self.ids.range(positions).map(|(_, id)| id)
    }

    /// The child at `position` and all later ones. The result is empty if `position` is `None`.
    pub(crate) fn tail(&self, position: Option<usize>) -> Tail<'_> {
        Tail {
            children: self,
            from: position,
        }
    }

    pub(crate) fn push(&mut self, id: ChildId) {
        let position = self.ids.get_max().map_or(0, |(last, _)| last + 1);
        self.positions.insert(id.clone(), position);
        self.ids.insert(position, id);
    }

    pub(crate) fn remove(&mut self, name: &str) {
        if let Some(id) = self.position(name).and_then(|position| self.ids.remove(&position)) {
            self.positions.remove(&id);
        }
    }
}

/// A child and all children that start after it.
#[derive(Debug, Clone, Copy)]
pub struct Tail<'a> {
    children: &'a Children,
    from: Option<usize>,
}

impl<'a> Tail<'a> {
    /// Whether the tail is empty.
    pub fn is_empty(self) -> bool {
        self.from.is_none()
    }

    /// The children in start order.
    pub fn iter(self) -> impl Iterator<Item = &'a ChildId> {
        self.from
            .into_iter()
            .flat_map(move |from| self.children.ids.range(from..).map(|(_, id)| id))
    }

    /// Whether the tail includes the child with this name.
    pub fn contains(self, name: &str) -> bool {
        self.from.is_some() && self.children.position(name) >= self.from
    }
}

impl FromIterator<ChildId> for Children {
    fn from_iter<I: IntoIterator<Item = ChildId>>(ids: I) -> Self {
        let mut children = Self::default();
        for (position, id) in ids.into_iter().enumerate() {
            children.positions.insert(id.clone(), position);
            children.ids.insert(position, id);
        }
        children
    }
}

impl PartialEq for Children {
    fn eq(&self, other: &Self) -> bool {
        // Compare from the end, where a difference is most likely, because newly spawned children are appended there.
        self.ids.ptr_eq(&other.ids) || (self.len() == other.len() && self.iter().rev().eq(other.iter().rev()))
    }
}

impl Eq for Children {}

impl fmt::Debug for Children {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

impl Serialize for Children {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut list = serializer.serialize_seq(Some(self.len()))?;
        self.iter().try_for_each(|id| list.serialize_element(id))?;
        list.end()
    }
}

impl<'de> Deserialize<'de> for Children {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Vec::<ChildId>::deserialize(deserializer).map(Self::from_iter)
    }
}
