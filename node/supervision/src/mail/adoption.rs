//! Moves a mailbox from a backup into a running cluster.

use std::sync::Arc;

use pando_protocol::ids::Path;

use super::Mailbox;
use super::context::Mail;

impl Mail<'_> {
    /// Removes the workers from all mailboxes. Call this only while no worker runs.
    pub fn forget_all_workers(&mut self) {
        let mailboxes = self.cluster.mail.clone();
        mailboxes
            .values()
            .flat_map(|mailbox| mailbox.workers.keys())
            .for_each(|worker| self.worker_gone(worker));
    }

    /// Inserts a mailbox from a backup at `path`. The saved mailbox must have no workers. If this cluster already has a
    /// mailbox at `path`, that mailbox must be new and empty.
    pub fn adopt(&mut self, path: &Path, mut saved: Mailbox) {
        // Reset the fields that refer to the timers, byte totals or clock of the old cluster, because their saved
        // values are invalid here.
        saved.wake = self.cluster.mailbox(path).and_then(|empty| empty.wake);
        (saved.summed, saved.ids_summed, saved.scheduled.timer, saved.searcher) = Default::default();
        (
            saved.enqueue_rate,
            saved.done_rate,
            saved.throttle,
            saved.next_last_attempt,
            saved.crash_ration,
        ) = Default::default();
        // The original mailbox may have used more message numbers after the backup was saved, so skip them.
        saved.named = self.cluster.head.message_numbers;
        self.cluster.mail.insert(path.clone(), Arc::new(saved));
        self.mail_changed(path);
    }
}
