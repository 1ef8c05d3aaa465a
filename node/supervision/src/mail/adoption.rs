//! Moves a mailbox from a backup into a running cluster.

use std::sync::Arc;

use pando_protocol::ids::Path;

use super::Mailbox;
use super::context::Mail;

impl Mail<'_> {
    /// Lets all mailboxes forget their workers. No worker may run.
    pub fn forget_all_workers(&mut self) {
        let mailboxes = self.cluster.mail.clone();
        mailboxes.values().flat_map(|mailbox| mailbox.workers.keys()).for_each(|worker| self.worker_gone(worker));
    }

    /// Puts a saved mailbox without workers at `path`. If this cluster has a mailbox there, that must be new and empty.
    pub fn adopt(&mut self, path: &Path, mut saved: Mailbox) {
        // These fields belong to the timers and sums of a cluster, or count in its time.
        saved.wake = self.cluster.mailbox(path).and_then(|empty| empty.wake);
        (saved.summed, saved.ids_summed, saved.scheduled.timer, saved.searcher) = Default::default();
        (saved.enqueue_rate, saved.done_rate, saved.throttle, saved.next_last_attempt) = Default::default();
        // The mailbox may have used further numbers after the backup.
        saved.named = self.cluster.head.message_numbers;
        self.cluster.mail.insert(path.clone(), Arc::new(saved));
        self.mail_changed(path);
    }
}
