//! Implements a map and a set for consecutive numbers that are mostly removed in order, such as message numbers.
//! They need little memory beyond their content. A clone is cheap, and shares all parts that neither copy changes.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::{Index, RangeFrom};
use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

/// The number of consecutive keys in one block. A change copies the whole block if a clone shares it.
const BLOCK: usize = 16;

/// An ordered map with mostly consecutive keys. It avoids the half-filled nodes of a general ordered map.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "BTreeMap<u64, T>", into = "BTreeMap<u64, T>")]
#[serde(bound(serialize = "T: Clone + Serialize", deserialize = "T: Clone + Deserialize<'de>"))]
pub struct NumberMap<T> {
    /// The blocks, by key divided by [`BLOCK`]. No block is empty.
    blocks: OrdMap<u64, Arc<[Option<T>; BLOCK]>>,
    len: usize,
}

impl<T> NumberMap<T> {
    /// The number of entries.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether the map has no entries.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The value for this number.
    pub fn get(&self, number: u64) -> Option<&T> {
        let (block, at) = place(number);
        self.blocks.get(&block)?[at].as_ref()
    }

    /// Whether the map has a value for this number.
    pub fn contains_key(&self, number: u64) -> bool {
        self.get(number).is_some()
    }

    /// All entries, in ascending order of their numbers.
    pub fn iter(&self) -> impl Iterator<Item = (u64, &T)> {
        self.blocks.iter().flat_map(|(block, values)| of_block(*block, values))
    }

    /// The entries from a number on, in ascending order.
    pub fn range(&self, from: RangeFrom<u64>) -> impl Iterator<Item = (u64, &T)> {
        let first = from.start;
        let blocks = self.blocks.range(place(first).0..);
        blocks
            .flat_map(|(block, values)| of_block(*block, values))
            .skip_while(move |(number, _)| *number < first)
    }

    /// All numbers in ascending order.
    pub fn keys(&self) -> impl Iterator<Item = u64> {
        self.iter().map(|(number, _)| number)
    }

    /// All values, in ascending order of their numbers.
    pub fn values(&self) -> impl Iterator<Item = &T> {
        self.iter().map(|(_, value)| value)
    }

    /// Whether both maps share their storage, which proves that they are equal without comparing entries.
    pub fn ptr_eq(&self, other: &Self) -> bool {
        self.blocks.ptr_eq(&other.blocks)
    }
}

impl<T: Clone> NumberMap<T> {
    /// A mutable reference to the value for this number.
    pub fn get_mut(&mut self, number: u64) -> Option<&mut T> {
        let (block, at) = place(number);
        // Check first that the entry exists, because `Arc::make_mut` would copy a shared block even if it does not.
        self.get(number)?;
        Arc::make_mut(self.blocks.get_mut(&block)?)[at].as_mut()
    }

    /// Sets the value for a number, and returns the former value.
    pub fn insert(&mut self, number: u64, value: T) -> Option<T> {
        let (block, at) = place(number);
        let values = match self.blocks.get_mut(&block) {
            Some(values) => values,
            None => self
                .blocks
                .entry(block)
                .or_insert_with(|| Arc::new([const { None }; BLOCK])),
        };
        let before = Arc::make_mut(values)[at].replace(value);
        self.len += usize::from(before.is_none());
        before
    }

    /// Removes and returns the value for this number.
    pub fn remove(&mut self, number: u64) -> Option<T> {
        let (block, at) = place(number);
        self.get(number)?;
        let values = Arc::make_mut(self.blocks.get_mut(&block)?);
        let value = values[at].take();
        if values.iter().all(Option::is_none) {
            self.blocks.remove(&block);
        }
        self.len -= usize::from(value.is_some());
        value
    }

    /// Consumes the map one block at a time, and yields all entries in ascending order.
    pub fn into_each(self) -> impl Iterator<Item = (u64, T)> {
        self.blocks.into_iter().flat_map(|(block, values)| {
            let each = Arc::unwrap_or_clone(values).into_iter().zip(0..);
            each.filter_map(move |(value, at)| Some((block * BLOCK as u64 + at, value?)))
        })
    }
}

fn place(number: u64) -> (u64, usize) {
    (number / BLOCK as u64, (number % BLOCK as u64) as usize)
}

fn of_block<T>(block: u64, values: &[Option<T>; BLOCK]) -> impl Iterator<Item = (u64, &T)> {
    let numbers = (0..).map(move |at: u64| block * BLOCK as u64 + at);
    numbers
        .zip(values)
        .filter_map(|(number, value)| Some((number, value.as_ref()?)))
}

impl<T> Default for NumberMap<T> {
    fn default() -> Self {
        Self {
            blocks: OrdMap::new(),
            len: 0,
        }
    }
}

impl<T: fmt::Debug> fmt::Debug for NumberMap<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_map().entries(self.iter()).finish()
    }
}

impl<T> Index<u64> for NumberMap<T> {
    type Output = T;

    /// Panics if the map has no value for this number.
    fn index(&self, number: u64) -> &T {
        self.get(number)
            .unwrap_or_else(|| panic!("nothing has the number {number}"))
    }
}

impl<T: Clone> From<BTreeMap<u64, T>> for NumberMap<T> {
    fn from(values: BTreeMap<u64, T>) -> Self {
        let mut numbered = Self::default();
        for (number, value) in values {
            numbered.insert(number, value);
        }
        numbered
    }
}

impl<T: Clone> From<NumberMap<T>> for BTreeMap<u64, T> {
    fn from(numbered: NumberMap<T>) -> Self {
        numbered.into_each().collect()
    }
}

/// A set of mostly consecutive numbers. It stores only the first and the last number of each range without a gap.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<u64>", into = "Vec<u64>")]
pub struct NumberSet {
    /// The last number of each range, by its first number.
    rows: OrdMap<u64, u64>,
    len: usize,
}

impl NumberSet {
    /// The number of elements.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether the set has no elements.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The lowest element.
    pub fn first(&self) -> Option<u64> {
        self.rows.get_min().map(|(first, _)| *first)
    }

    /// The lowest element that is greater than `number`.
    pub fn first_after(&self, number: u64) -> Option<u64> {
        let has_next = self.rows.get_prev(&number).is_some_and(|(_, last)| *last > number);
        if has_next {
            Some(number + 1)
        } else {
            self.rows.get_next(&(number + 1)).map(|(first, _)| *first)
        }
    }

    /// The highest element.
    pub fn last(&self) -> Option<u64> {
        self.rows.get_max().map(|(_, last)| *last)
    }

    /// All elements in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = u64> {
        self.rows.iter().flat_map(|(first, last)| *first..=*last)
    }

    /// Adds a number. Returns whether it was missing.
    pub fn insert(&mut self, number: u64) -> bool {
        let before = self.row_up_to(number);
        if before.is_some_and(|(_, last)| last >= number) {
            return false;
        }
        let first = before
            .filter(|(_, last)| last + 1 == number)
            .map_or(number, |(first, _)| first);
        let next = number.checked_add(1).filter(|next| self.rows.contains_key(next));
        let last = next.and_then(|next| self.rows.remove(&next)).unwrap_or(number);
        self.rows.insert(first, last);
        self.len += 1;
        true
    }

    /// Removes a number. Returns whether it was present.
    pub fn remove(&mut self, number: u64) -> bool {
        let Some((first, last)) = self.row_up_to(number).filter(|(_, last)| *last >= number) else {
            return false;
        };
        if first == number {
            self.rows.remove(&first);
        } else {
            self.rows.insert(first, number - 1);
        }
        if number < last {
            self.rows.insert(number + 1, last);
        }
        self.len -= 1;
        true
    }

    /// The last range of consecutive numbers that begins at or before `number`. The set's highest and lowest ranges are
    /// checked before a full search, because the set usually serves as a queue and changes at its ends.
    fn row_up_to(&self, number: u64) -> Option<(u64, u64)> {
        let at_end = self.rows.get_max().filter(|(first, _)| *first <= number);
        let at_start = || {
            self.rows
                .get_min()
                .filter(|(first, last)| (*first..=*last).contains(&number))
        };
        at_end
            .or_else(at_start)
            .copied()
            .or_else(|| self.rows.get_prev(&number).map(|(first, last)| (*first, *last)))
    }
}

impl fmt::Debug for NumberSet {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_set()
            .entries(self.rows.iter().map(|(first, last)| *first..=*last))
            .finish()
    }
}

impl FromIterator<u64> for NumberSet {
    fn from_iter<I: IntoIterator<Item = u64>>(all: I) -> Self {
        let mut numbers = Self::default();
        for number in all {
            numbers.insert(number);
        }
        numbers
    }
}

impl From<Vec<u64>> for NumberSet {
    fn from(all: Vec<u64>) -> Self {
        all.into_iter().collect()
    }
}

impl From<NumberSet> for Vec<u64> {
    fn from(numbers: NumberSet) -> Self {
        numbers.iter().collect()
    }
}
