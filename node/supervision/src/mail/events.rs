//! Limits how many events one mailbox causes.
//! The cluster keeps only its newest events, so a flood of dead letters would otherwise push out all others.

use std::time::Duration;

use pando_protocol::ids::Path;

use super::context::Mail;
use crate::command::EventKind;
use crate::state::mailbox::EventThrottle;
use crate::versions::THROTTLE_DEATH_EVENTS;

/// This many dead letters get an event each. Further ones are reported together, at intervals that double from one
/// second.
const SINGLE_EVENTS: u32 = 10;
const LONGEST_INTERVAL: Duration = Duration::from_secs(60);
/// After this long without an event about dead letters, each dead letter gets its own event again.
const RESET_AFTER: Duration = Duration::from_secs(600);

impl EventThrottle {
    pub(super) fn due(&self) -> Option<Duration> {
        (self.unreported > 0).then_some(self.next)
    }

    pub(super) fn allows_sick(&mut self, now: Duration) -> bool {
        let allows = self.next_sick <= now;
        if allows {
            self.next_sick = now + LONGEST_INTERVAL;
        }
        allows
    }
}

impl Mail<'_> {
    pub(super) fn report_death(&mut self, at: &Path, text: String) {
        if !self.cluster.follows(THROTTLE_DEATH_EVENTS) {
            return self.event(EventKind::MessageDead, at, text);
        }
        let throttle = &mut self.mailbox(at).throttle;
        throttle.unreported += 1;
        throttle.last = text;
        self.flush_deaths(at);
    }

    /// Adds one event for all dead letters that have not been reported yet. It does nothing if the last such event is
    /// too recent, unless the mailbox is about to be removed.
    pub(super) fn flush_deaths(&mut self, at: &Path) {
        let now = self.now();
        let mailbox = self.mailbox(at);
        if mailbox.throttle.due().is_none_or(|due| due > now && !mailbox.is_over()) {
            return;
        }
        let throttle = &mut mailbox.throttle;
        throttle.events = if now >= throttle.next + RESET_AFTER {
            1
        } else {
            throttle.events.saturating_add(1)
        };
        let seconds = throttle
            .events
            .checked_sub(SINGLE_EVENTS)
            .map_or(0, |doublings| 2u64.saturating_pow(doublings));
        throttle.next = now + Duration::from_secs(seconds).min(LONGEST_INTERVAL);
        let text = match (
            std::mem::take(&mut throttle.unreported),
            std::mem::take(&mut throttle.last),
        ) {
            (1, last) => last,
            (count, last) => format!("{count} more messages of {at} are dead letters; the last one: {last}"),
        };
        self.event(EventKind::MessageDead, at, text);
    }
}
