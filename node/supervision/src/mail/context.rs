//! Defines the context in which the rules for mailboxes run.
//! These rules never start or stop a child, and never charge its budget.

use std::sync::Arc;
use std::time::Duration;

use pando_protocol::ids::Path;

use super::Mailbox;
use crate::command::{Event, EventKind};
use crate::state::agenda::{Agenda, FollowUp};
use crate::state::cluster::Cluster;
use crate::state::event_facts::EventFacts;
use crate::state::subtree::ByText;
use crate::state::transition::Transition;
use crate::versions::REVISED_MAIL_BLAME;

/// Access to the mailboxes during one command.
pub(crate) struct Mail<'a> {
    pub cluster: &'a mut Cluster,
    pub wall: u64,
    pub events: &'a mut Vec<Event>,
    pub work: &'a mut usize,
    pub agenda: &'a mut Agenda,
}

impl Mail<'_> {
    pub(super) fn now(&self) -> Duration {
        self.cluster.head.now
    }

    /// Whether the cluster lacks [`REVISED_MAIL_BLAME`], so that the module `legacy` handles failed messages.
    pub(super) fn is_legacy(&self) -> bool {
        !self.cluster.follows(REVISED_MAIL_BLAME)
    }

    /// Returns the mailbox at `path` for modification, and marks it as changed by the current command. Panics if there
    /// is no such mailbox.
    pub(super) fn mailbox(&mut self, path: &Path) -> &mut Mailbox {
        self.agenda.mailbox_changed(path);
        Arc::make_mut(
            self.cluster
                .mail
                .get_mut(path)
                .unwrap_or_else(|| panic!("no mailbox {path}")),
        )
    }

    /// The path of the mailbox that lists this worker, even if the worker's spec no longer has a mailbox.
    pub(super) fn mailbox_with(&self, worker: &Path) -> Option<Path> {
        let mut mailboxes = std::iter::once(worker.as_str())
            .chain(worker.ancestors().take(1))
            .filter_map(|at| self.cluster.mail.get_key_value(&ByText(at)));
        mailboxes
            .find(|(_, mailbox)| mailbox.workers.contains_key(worker))
            .map(|(at, _)| at.clone())
    }

    pub(super) fn mail_changed(&mut self, path: &Path) {
        self.agenda.add(FollowUp::Deliver(path.clone()));
    }

    pub(super) fn event(&mut self, kind: EventKind, path: &Path, text: String) {
        self.events
            .push(self.cluster.add_event(kind, Some(path), None, text, None, self.wall));
    }

    /// Adds an event that stores only `facts`. Its text is formatted from them when somebody reads the event.
    pub(super) fn report(&mut self, path: &Path, facts: EventFacts) {
        self.events.push(
            self.cluster
                .add_event(facts.kind(), Some(path), None, String::new(), Some(facts), self.wall),
        );
    }

    pub(super) fn is_step_over(&self) -> bool {
        crate::state::steps::is_over(*self.work, self.cluster)
    }
}

impl Transition<'_> {
    /// Gives access to the rules for mailboxes.
    pub fn mail(&mut self) -> Mail<'_> {
        let wall = self.wall();
        let (cluster, events, work, agenda) = self.parts_for_mail();
        Mail {
            cluster,
            wall,
            events,
            work,
            agenda,
        }
    }
}
