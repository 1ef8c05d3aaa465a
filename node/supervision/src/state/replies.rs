//! Stores the replies to one client, by the sequence numbers of its requests.
//! They are added nearly in order and dropped in order.

use std::collections::VecDeque;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::command::Outcome;

/// Replies, sorted by the sequence numbers of their requests.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientReplies(VecDeque<(u64, Arc<Outcome>)>);

impl ClientReplies {
    /// The number of replies.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there are no replies.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The reply to the request with this number.
    pub fn get(&self, sequence: u64) -> Option<&Arc<Outcome>> {
        self.0.get(self.place(sequence).ok()?).map(|(_, reply)| reply)
    }

    /// The lowest sequence number.
    pub fn first(&self) -> Option<u64> {
        self.0.front().map(|(sequence, _)| *sequence)
    }

    /// The highest sequence number.
    pub fn last(&self) -> Option<u64> {
        self.0.back().map(|(sequence, _)| *sequence)
    }

    /// All replies with their sequence numbers, in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = (u64, &Arc<Outcome>)> {
        self.0.iter().map(|(sequence, reply)| (*sequence, reply))
    }

    /// Adds or replaces the reply for a sequence number.
    pub fn insert(&mut self, sequence: u64, reply: Arc<Outcome>) {
        match self.place(sequence) {
            Ok(at) => self.0[at].1 = reply,
            Err(at) => self.0.insert(at, (sequence, reply)),
        }
    }

    /// Removes and returns the reply with the lowest sequence number.
    pub fn remove_first(&mut self) -> Option<Arc<Outcome>> {
        self.0.pop_front().map(|(_, reply)| reply)
    }

    /// The position of a sequence number, or else the position at which to insert it.
    fn place(&self, sequence: u64) -> Result<usize, usize> {
        // Most lookups are for a new request. Its number is higher than all stored ones, so no search is needed.
        if self.last() < Some(sequence) {
            return Err(self.0.len());
        }
        self.0.binary_search_by_key(&sequence, |(number, _)| *number)
    }
}

impl FromIterator<(u64, Arc<Outcome>)> for ClientReplies {
    fn from_iter<I: IntoIterator<Item = (u64, Arc<Outcome>)>>(all: I) -> Self {
        let mut replies = Self::default();
        all.into_iter()
            .for_each(|(sequence, reply)| replies.insert(sequence, reply));
        replies
    }
}
