//! Remembers the desired state that a node was last sent, so that the next message holds only the changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use pando_protocol::ids::{Incarnation, NodeName, Path, SessionId};
use pando_protocol::session::{DesiredChanges, LeaderMessage};
use pando_supervision::Cluster;
use pando_supervision::cluster::{Member, Run, Session};
use pando_supervision::desired::{Assignment, assignment, gather};

/// The children that the leader last told one node to run. It is valid for one stream, one session and one period of
/// leadership.
pub struct SentAssignments {
    /// The session, and the number of the period of leadership (epoch), for which this record is valid.
    pub under: (SessionId, u64),
    /// Two values as of the last message to the node: the session's `revision` and the log index. The revision rises
    /// whenever the node's assigned children change, so an equal revision means that there is nothing to send.
    last: Option<(u64, u64)>,
    /// The members of all trees as of the last call of [`Self::next`], for finding the ones that have changed since.
    /// The comparison is quick, because versions of this persistent map share their unchanged parts.
    members: OrdMap<Path, Arc<Member>>,
    runs: BTreeMap<Path, Assignment>,
    /// The runs that may finish their messages, and the time for that.
    finishing: BTreeMap<Incarnation, Duration>,
    /// Whether the node has that list.
    has_sent_finishing: bool,
}

impl SentAssignments {
    /// The state of a stream on which nothing was sent yet.
    pub fn nothing(under: (SessionId, u64)) -> Self {
        Self {
            under,
            last: None,
            members: OrdMap::new(),
            runs: BTreeMap::new(),
            finishing: BTreeMap::new(),
            has_sent_finishing: false,
        }
    }

    /// Returns the message that tells the node which children to run according to `cluster`, or `None` if the node is
    /// up to date. The message is recorded as sent, so it must not be discarded.
    pub fn next(&mut self, node: &NodeName, cluster: &Cluster, index: u64) -> Option<LeaderMessage> {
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
        let mut changed = Vec::new();
        let mut gone = Vec::new();
        for path in self.candidates(since.map(|_| &before), session) {
            let now = if session.assigned.contains(&path) {
                assignment(cluster, &path)
            } else {
                None
            };
            self.note_finishing(&path, now.as_ref().and_then(|_| cluster.run(&path)));
            if now.as_ref() == self.runs.get(&path) {
                continue;
            }
            let former = match &now {
                Some(now) => self.runs.insert(path, now.clone()),
                None => self.runs.remove(&path),
            };
            let stays = now.as_ref().map(Assignment::incarnation);
            gone.extend(
                former
                    .map(|former| former.incarnation())
                    .filter(|former| Some(*former) != stays),
            );
            changed.extend(now);
        }
        let changed = gather(id, index, changed);
        Some(match since {
            Some(since) => LeaderMessage::Changes(DesiredChanges { since, changed, gone }),
            None => LeaderMessage::Desired(changed),
        })
    }

    /// Returns the list of finishing runs if it has changed. It must be sent before the result of [`Self::next`].
    pub fn next_finishing(&mut self) -> Option<LeaderMessage> {
        let (_, index) = self.last?;
        if self.has_sent_finishing {
            return None;
        }
        self.has_sent_finishing = true;
        Some(LeaderMessage::Finishing {
            session: self.under.0,
            index,
            runs: self.finishing.clone(),
        })
    }

    /// Updates the entry of a child whose run on this node is now `run`.
    fn note_finishing(&mut self, path: &Path, run: Option<&Run>) {
        let former = self.runs.get(path).map(Assignment::incarnation);
        let former = former.and_then(|former| self.finishing.remove_entry(&former));
        let now = run.and_then(|run| Some((run.incarnation, run.finishing.as_ref()?.within)));
        self.finishing.extend(now);
        self.has_sent_finishing &= former == now;
    }

    /// Returns the paths of the children whose assignment to this node may have changed since the last message.
    ///
    /// These are normally the members of all trees that differ from `before`, the earlier map of members. If there are
    /// too many of those, it is cheaper to check all children that this node runs or should run, so it returns these.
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
