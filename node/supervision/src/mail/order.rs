//! Finds the dead letters that a redrive would run after a later message of their key.

use std::collections::BTreeMap;

use super::{KeyLine, Mailbox};
use crate::state::cluster::Cluster;
use crate::versions::REDRIVE_KEEPS_ORDER;

/// Judges dead letters of one mailbox. It reads the queue of each key only once, however many letters the key has.
pub struct LetterOrder<'m> {
    mailbox: &'m Mailbox,
    is_kept: bool,
    newest_by_key: BTreeMap<&'m str, u64>,
}

impl<'m> LetterOrder<'m> {
    /// Judges the dead letters of `mailbox` by the rules of `cluster`.
    pub fn new(cluster: &Cluster, mailbox: &'m Mailbox) -> Self {
        Self {
            mailbox,
            is_kept: cluster.follows(REDRIVE_KEEPS_ORDER),
            newest_by_key: BTreeMap::new(),
        }
    }

    /// Whether a later message of the letter's key has succeeded, or would run before it. A letter that blocks its key
    /// runs before the messages that wait for it.
    pub fn is_out_of_order(&mut self, number: u64) -> bool {
        let Mailbox { dead, keys, .. } = self.mailbox;
        let Some(letter) = dead.get(&number).filter(|_| self.is_kept) else {
            return false;
        };
        let Some(key) = letter.content.key() else { return false };
        let newest = || keys.line(key).map_or(0, newest_of);
        keys.letters.is_overtaken(key, number)
            || (!letter.holds_key && *self.newest_by_key.entry(key).or_insert_with(newest) > number)
    }
}

/// The newest message need not be the last, because a redriven or scheduled one joins the queue with its old number.
fn newest_of(line: &KeyLine) -> u64 {
    let behind = line.behind.iter().flat_map(|behind| behind.values());
    behind.copied().fold(line.first, u64::max)
}
