//! Raises the version of the rules that a state follows.

use crate::command::{Done, EventKind};
use crate::state::transition::Transition;
use crate::versions::{RULES_7, RULES_8};

impl Transition<'_> {
    /// Switches to a newer version, and converts what the older rules have left.
    pub(crate) fn raise_rules(&mut self, version: u32) -> Done {
        if version > self.cluster.head.rules {
            self.mail().skip_used_numbers(version);
            let ends_legacy_mail = version >= RULES_7 && !self.cluster.follows(RULES_7);
            if ends_legacy_mail {
                self.mail().close_legacy_cases();
                self.apply_deferred_charges();
            }
            self.cluster.records().head.rules = version;
            if ends_legacy_mail {
                self.mail().deliver_changed(); // A backup that is being restored is not settled otherwise.
            }
            // Older rules may have left work undone, such as the pools on every node after a restore.
            if version >= RULES_8 {
                self.review_everything();
            }
            self.reindex_drained();
            self.event(EventKind::RulesRaised, None, None, format!("the rules of version {version} hold from here on"));
        }
        Done::Rules(self.cluster.head.rules)
    }
}
