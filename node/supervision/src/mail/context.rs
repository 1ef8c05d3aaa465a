//! The context in which the rules for mailboxes run. They never start, stop or charge a child themselves.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use pando_protocol::cause::CauseChain;
use pando_protocol::ids::Path;

use super::Mailbox;
use crate::command::{Event, EventKind};
use crate::state::cluster::Cluster;
use crate::versions::RULES_4;

/// Access to the mailboxes during one command.
pub(crate) struct Mail<'a> {
    pub cluster: &'a mut Cluster,
    pub wall: u64,
    pub events: &'a mut Vec<Event>,
    pub work: &'a mut usize,
    pub effects: &'a mut MailEffects,
}

/// What remains to be done before the command ends.
#[derive(Default)]
pub(crate) struct MailEffects {
    /// Mailboxes that may have something to deliver.
    pub(super) changed: BTreeSet<Path>,
    /// Earlier crashes whose payer is known now.
    pub rulings: Vec<Ruling>,
    /// Before version 4 of the rules: earlier crashes for which a restart budget must pay.
    pub late_charges: Vec<(Path, Arc<CauseChain>)>,
}

/// Says who pays for the endings in a worker's history that have `pending` as their payer.
pub(crate) struct Ruling {
    pub worker: Path,
    pub pending: String,
    /// Whether a restart budget pays. Then `text` is the reason; otherwise it names the payer.
    pub is_for_budget: bool,
    pub text: String,
}

impl Mail<'_> {
    pub(super) fn now(&self) -> Duration {
        self.cluster.head.now
    }

    pub(super) fn has_rules_4(&self) -> bool {
        self.cluster.follows(RULES_4)
    }

    /// Panics if `path` has no mailbox.
    pub(super) fn mailbox(&mut self, path: &Path) -> &mut Mailbox {
        Arc::make_mut(self.cluster.mail.get_mut(path).unwrap_or_else(|| panic!("no mailbox {path}")))
    }

    /// The mailbox that knows this worker, whatever the worker's spec says by now.
    pub(super) fn mailbox_with(&self, worker: &Path) -> Option<Path> {
        let knows = |at: &Path| self.cluster.mailbox(at).is_some_and(|mailbox| mailbox.workers.contains_key(worker));
        [Some(worker.clone()), worker.parent()].into_iter().flatten().find(knows)
    }

    pub(super) fn mail_changed(&mut self, path: &Path) {
        self.effects.changed.insert(path.clone());
    }

    pub(super) fn event(&mut self, kind: EventKind, path: &Path, text: String) {
        self.events.push(self.cluster.add_event(kind, Some(path), None, text, self.wall));
    }

    pub(super) fn is_step_over(&self) -> bool {
        crate::state::steps::is_over(*self.work, self.cluster)
    }
}
