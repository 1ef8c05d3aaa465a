//! Checks the key `sleep`, and refuses the keys that cannot go with it.

use std::time::Duration;

use super::{Check, Written};
use crate::types::ids::Path;
use crate::types::spec::{ChildSpec, ProcessSpec, Restart};

/// With a shorter `sleep.after`, a worker would start for nearly every message.
const MIN_AFTER: Duration = Duration::from_millis(100);

impl Check {
    /// `count` is the number of the child's workers.
    pub(super) fn sleep(&mut self, at: &Path, child: &ChildSpec, spec: &ProcessSpec, count: u32) {
        let Some(sleep) = spec.sleep() else { return };
        if sleep.after < MIN_AFTER {
            let what = format!("{} is too short: at least {}", Written(sleep.after), Written(MIN_AFTER));
            self.refuse(at, "sleep.after", what);
        }
        self.time(at, "sleep.after", sleep.after);
        if sleep.keep > count && count > 0 {
            let what = format!(
                "{} workers cannot stay awake, because count is {count}: lower sleep.keep, or raise count",
                sleep.keep
            );
            self.refuse(at, "sleep.keep", what);
        }
        if let Some(why) = self.obstacle_to_sleep(child, spec) {
            self.refuse(at, "sleep", why);
        }
    }

    fn obstacle_to_sleep(&self, child: &ChildSpec, spec: &ProcessSpec) -> Option<String> {
        if spec.service.is_some() {
            return Some(
                "only a message wakes a worker, so its service would not answer: remove sleep or service".into(),
            );
        }
        if spec.place.stay {
            return Some(
                "a sleeping worker has no slots, so it might not fit on the node with its data: remove sleep or place.stay"
                    .into(),
            );
        }
        if child.restart != Restart::Permanent {
            return Some(
                "a worker that sleeps starts again and again, so it must be permanent: remove sleep, or remove restart \
                 and significant"
                    .into(),
            );
        }
        if let Some(group) = &self.grouped_by {
            return Some(format!(
                "the children of {group} start and restart together, so none can sleep: move this child out of that \
                 supervisor, and use the key after for what it needs"
            ));
        }
        self.colocated_by.as_ref().map(|by| {
            format!(
                "{by} keeps its children on one node, where a sleeping worker has no slots: remove sleep, or set \
                 colocate = false there"
            )
        })
    }
}
