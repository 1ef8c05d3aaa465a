//! The payer of a worker's crash may become known only later, from the results of messages.

use pando_protocol::ids::{NodeName, SessionId};
use pando_protocol::mail::Settlement;

use crate::state::change::Change;

impl Change<'_> {
    /// Applies results of workers, and what these results say about earlier crashes.
    pub fn settled(&mut self, node: &NodeName, session: SessionId, results: Vec<Settlement>) {
        for result in results {
            let Some(delivery) = self.mail().take_delivery(node, session, &result) else { continue };
            for (worker, cause) in std::mem::take(&mut self.mail_effects.late_charges) {
                self.charge_late(&worker, cause);
            }
            self.mail().settle(node, &delivery, result);
        }
    }
}
