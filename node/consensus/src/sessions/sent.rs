//! Remembers the desired state that a runner was last sent, so that the next message holds only the changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use pando_protocol::ids::{NodeName, Path, SessionId};
use pando_protocol::session::{DesiredChanges, LeaderWord};
use pando_supervision::Cluster;
use pando_supervision::cluster::{Member, Session};
use pando_supervision::desired::{Assignment, assignment, desired, gather};

/// The desired state that was sent on one stream, for one session and under one leadership.
pub struct SentAssignments {
    /// The id of the session and the epoch of the leadership.
    pub under: (SessionId, u64),
    /// Whether the runner understands [`LeaderWord::Changes`].
    takes_changes: bool,
    /// The revision of the session and the log index in the last message.
    last: Option<(u64, u64)>,
    /// The members of the cluster at the last call of [`Self::next`]. The next state shares all unchanged parts with
    /// them, so the comparison is quick.
    members: OrdMap<Path, Arc<Member>>,
    runs: BTreeMap<Path, Assignment>,
}

impl SentAssignments {
    /// The state of a stream on which nothing was sent yet.
    pub fn nothing(under: (SessionId, u64), takes_changes: bool) -> Self {
        Self { under, takes_changes, last: None, members: OrdMap::new(), runs: BTreeMap::new() }
    }

    /// The message that updates the runner's desired state to `cluster`, if it needs one. The caller must send it.
    pub fn next(&mut self, node: &NodeName, cluster: &Cluster, index: u64) -> Option<LeaderWord> {
        let id = self.under.0;
        let before = std::mem::replace(&mut self.members, cluster.members.clone());
        let session = cluster.session(node, id)?;
        debug_assert!(
            self.last.is_none_or(|(revision, _)| revision <= session.revision),
            "the revision of a session must never go back"
        );
        if self.last.is_some_and(|(revision, _)| revision == session.revision) {
            return None;
        }
        let since = self.last.replace((session.revision, index)).map(|(_, index)| index);
        debug_assert!(since <= Some(index), "a runner must never be sent an older state");
        if !self.takes_changes {
            return desired(cluster, node, id, index).map(LeaderWord::Desired);
        }
        let mut changed = Vec::new();
        let mut gone = Vec::new();
        for path in self.candidates(since.map(|_| &before), session) {
            let now = assignment(cluster, &path).filter(|_| session.assigned.contains(&path));
            if now.as_ref() == self.runs.get(&path) {
                continue;
            }
            let former = match &now {
                Some(now) => self.runs.insert(path, now.clone()),
                None => self.runs.remove(&path),
            };
            let stays = now.as_ref().map(Assignment::incarnation);
            gone.extend(former.map(|former| former.incarnation()).filter(|former| Some(*former) != stays));
            changed.extend(now);
        }
        let changed = gather(id, index, changed);
        Some(match since {
            Some(since) => LeaderWord::Changes(DesiredChanges { since, changed, gone }),
            None => LeaderWord::Desired(changed),
        })
    }

    /// The paths whose runs may have changed: the changed members of the cluster, or the children of this node if they
    /// are fewer.
    fn candidates(&self, before: Option<&OrdMap<Path, Arc<Member>>>, session: &Session) -> BTreeSet<Path> {
        let here = self.runs.len() + session.assigned.len();
        if let Some(before) = before {
            let differing = before.diff(&self.members).take(here).map(|item| match item {
                DiffItem::Add(path, _) | DiffItem::Remove(path, _) | DiffItem::Update { new: (path, _), .. } => {
                    path.clone()
                }
            });
            let differing: BTreeSet<Path> = differing.collect();
            if differing.len() < here {
                return differing;
            }
        }
        self.runs.keys().chain(&session.assigned).cloned().collect()
    }
}
