//! Turns a message into a dead letter if it still waits when its expiry has passed.

use pando_protocol::ids::Path;
use pando_protocol::mail::DeathKind;

use super::context::Mail;
use crate::state::steps::CHILD;

impl Mail<'_> {
    /// Turns the expired messages of a mailbox into dead letters. Returns `true` if some are left, because one command
    /// may do only a limited amount of work.
    pub(super) fn expire(&mut self, at: &Path) -> bool {
        loop {
            let mailbox = self.cluster.mailbox(at).filter(|mailbox| mailbox.chores.is_empty());
            let first = mailbox.and_then(|mailbox| mailbox.queues.expiring.get_min().copied());
            let Some((_, number)) = first.filter(|(time, _)| *time <= self.now()) else {
                return false;
            };
            if self.is_step_over() {
                return true;
            }
            *self.work += CHILD;
            self.die(
                at,
                number,
                DeathKind::Expired,
                "it expired while it waited for a worker".into(),
            );
        }
    }
}
