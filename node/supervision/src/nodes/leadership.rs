//! Records the Raft leader and members in the state.
//! Events report their changes, and `node remove --dead` recognizes the only voter by them.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::command::{Done, EventKind, ReportedLeadership};
use crate::state::transition::Transition;

impl Transition<'_> {
    /// Stores the reported leader and members, and adds an event for each change.
    pub fn note_leadership(&mut self, now: ReportedLeadership) -> Done {
        let before = std::mem::replace(&mut self.cluster.records().head.leadership, Arc::new(now.clone()));
        if before.leader != now.leader
            && let Some(leader) = &now.leader
        {
            let after = before
                .leader
                .as_ref()
                .map(|before| format!(", after {before}"))
                .unwrap_or_default();
            self.event(
                EventKind::LeaderElected,
                None,
                Some(leader),
                format!("{leader} leads{after}"),
            );
        }
        let is_first = before.members.is_empty();
        let names: BTreeSet<_> = if is_first {
            BTreeSet::new()
        } else {
            before.members.keys().chain(now.members.keys()).collect()
        };
        for name in names {
            let what = match (before.members.get(name), now.members.get(name)) {
                (was, is) if was == is => continue,
                (_, Some(true)) => "votes from now on",
                (_, Some(false)) => "gets the log, and has no vote",
                (Some(false), None) => "gets the log no more",
                (_, None) => "has no vote any more, and gets no log",
            };
            self.event(EventKind::MemberChanged, None, Some(name), format!("{name} {what}"));
        }
        Done::Ticked
    }
}
