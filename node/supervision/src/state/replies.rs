//! What one client was answered, by the numbers of its requests: they come nearly in order, and go in order.

use std::collections::VecDeque;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::command::Outcome;

/// Replies by the numbers of their requests, in order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientReplies(VecDeque<(u64, Arc<Outcome>)>);

impl ClientReplies {
    /// How many there are.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The reply to the request with this number.
    pub fn get(&self, sequence: u64) -> Option<&Arc<Outcome>> {
        self.0.get(self.place(sequence).ok()?).map(|(_, reply)| reply)
    }

    /// The least number.
    pub fn first(&self) -> Option<u64> {
        self.0.front().map(|(sequence, _)| *sequence)
    }

    /// The greatest number.
    pub fn last(&self) -> Option<u64> {
        self.0.back().map(|(sequence, _)| *sequence)
    }

    /// All with their numbers, in order.
    pub fn iter(&self) -> impl Iterator<Item = (u64, &Arc<Outcome>)> {
        self.0.iter().map(|(sequence, reply)| (*sequence, reply))
    }

    /// Puts one in.
    pub fn insert(&mut self, sequence: u64, reply: Arc<Outcome>) {
        match self.place(sequence) {
            Ok(at) => self.0[at].1 = reply,
            Err(at) => self.0.insert(at, (sequence, reply)),
        }
    }

    /// Takes out the one with the least number.
    pub fn remove_first(&mut self) -> Option<Arc<Outcome>> {
        self.0.pop_front().map(|(_, reply)| reply)
    }

    /// Where a number stands, or would.
    fn place(&self, sequence: u64) -> Result<usize, usize> {
        // The newest request is the one that is usually asked for.
        if self.last() < Some(sequence) {
            return Err(self.0.len());
        }
        self.0.binary_search_by_key(&sequence, |(number, _)| *number)
    }
}

impl FromIterator<(u64, Arc<Outcome>)> for ClientReplies {
    fn from_iter<I: IntoIterator<Item = (u64, Arc<Outcome>)>>(all: I) -> Self {
        let mut replies = Self::default();
        all.into_iter().for_each(|(sequence, reply)| replies.insert(sequence, reply));
        replies
    }
}
