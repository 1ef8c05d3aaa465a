//! What a mailbox does at the end of each command and when its timer fires.

use std::sync::Arc;
use std::time::Duration;

use pando_protocol::ids::Path;

use super::context::Mail;
use super::overfull::LOOK_FOR_ROOM_EVERY;
use super::{IDS_BYTES, IDS_KNOWN_FOR, Mailbox, REPLIES_KEPT_FOR, SWEPT_AT_ONCE};
use crate::state::cluster::Cluster;
use crate::state::steps::{CHILD, NEXT_STEP};
use crate::versions::RULES_8;

/// What is kept for a time is forgotten in strokes of at least this, so that time alone makes few log entries.
const FORGET_EVERY: Duration = Duration::from_secs(10);
/// Ids that one stroke forgets. More are known for a stroke longer, which does no harm.
const FORGOTTEN_AT_ONCE: usize = 20_000;

impl Mail<'_> {
    /// Delivers from every mailbox that changed, and notes when each is due next.
    pub fn deliver_changed(&mut self) {
        while let Some(path) = self.agenda.next_delivery() {
            if self.cluster.mail.contains_key(&path) {
                let is_unfinished = self.expire(&path) || self.deliver(&path);
                if self.cluster.follows(RULES_8) {
                    self.end_search_if_over(&path); // The last suspect may just have been delivered.
                }
                self.flush_deaths(&path);
                self.sum_up(&path);
                self.reschedule(&path, is_unfinished);
                self.cluster.update_trials(&path);
            }
        }
    }

    /// Keeps the sums of what all mailboxes weigh, and the timetable: no command walks through them for it.
    fn sum_up(&mut self, path: &Path) {
        let Cluster { head, mail, timetable, .. } = &mut *self.cluster;
        let Some(mailbox) = mail.get_mut(path).map(Arc::make_mut) else { return };
        let others = head.id_bytes - mailbox.ids_summed;
        mailbox.keep_ids_within(IDS_BYTES.saturating_sub(others), head.now);
        mailbox.ids_summed = mailbox.id_bytes;
        head.id_bytes = others + mailbox.id_bytes;
        let before = std::mem::replace(&mut mailbox.summed, mailbox.bytes);
        head.mail_bytes = head.mail_bytes + mailbox.bytes - before;
        timetable.follow(path, mailbox);
    }

    /// What is due of a mailbox: retry delays that are over, and what was kept for a time.
    pub fn mail_due(&mut self, path: &Path) {
        let now = self.now();
        if !self.cluster.mail.contains_key(path) {
            return;
        }
        let mailbox = self.mailbox(path);
        mailbox.wake = None;
        mailbox.end_legacy_pauses(now);
        self.end_pauses(path);
        let mailbox = self.mailbox(path);
        let remembered = |mailbox: &Mailbox| mailbox.ended_ids.len() + mailbox.replies.len();
        let before = remembered(mailbox);
        mailbox.forget_old(now);
        let forgotten = before - remembered(mailbox);
        self.sweep(path);
        *self.work += CHILD + forgotten;
        // What failed together is due together: no entry of the log takes long for it. Nothing is delivered before all is swept.
        let most = if self.mailbox(path).sweeps.is_empty() { SWEPT_AT_ONCE } else { 0 };
        for _ in 0..most {
            let first = self.mailbox(path).queues.delayed.get_min().copied();
            let Some((_, number)) = first.filter(|(until, _)| *until <= now) else { break };
            self.requeue(path, number, None);
            *self.work += 1;
        }
        self.mail_changed(path);
    }

    /// Notes when something of a mailbox is due next; forgets one that is closed and empty.
    fn reschedule(&mut self, path: &Path, is_unfinished: bool) {
        let now = self.now();
        let mailbox = self.mailbox(path);
        let (was, wake) = (mailbox.wake, mailbox.due(now, is_unfinished));
        mailbox.wake = wake;
        let is_over = mailbox.is_over();
        if was != wake || is_over {
            if let Some(was) = was {
                self.cluster.mail_timers.remove(&(was, path.clone()));
            }
            if let Some(wake) = wake.filter(|_| !is_over) {
                self.cluster.mail_timers.insert((wake, path.clone()));
            }
        }
        if is_over && let Some(mailbox) = self.cluster.mail.remove(path) {
            self.cluster.head.mail_bytes -= mailbox.summed; // Replies may be left.
            self.cluster.head.id_bytes -= mailbox.ids_summed;
        }
    }
}

impl Mailbox {
    /// Whether it is closed and nothing is left in it.
    pub(super) fn is_over(&self) -> bool {
        self.closed.is_some() && self.is_empty() && self.sweeps.is_empty()
    }

    /// When something of it is due. `is_unfinished` says that messages are left to deliver.
    fn due(&self, now: Duration, is_unfinished: bool) -> Option<Duration> {
        let soon = now + NEXT_STEP;
        // Entries may come faster than that: what is set already stays, or it would never be due.
        let soon = self.wake.filter(|wake| *wake > now).map_or(soon, |wake| wake.min(soon));
        let sweep = (is_unfinished || !self.sweeps.is_empty()).then_some(soon);
        // Those that are due already were too many for one entry.
        let retry = self.queues.delayed.get_min().map(|(until, _)| if *until > now { *until } else { soon });
        let id = self.ended_ids.get_min().map(|((at, _), _)| *at + IDS_KNOWN_FOR);
        let reply = self.replies.get_min().map(|((at, _), _)| *at + REPLIES_KEPT_FOR);
        let forget = id.into_iter().chain(reply).min().map(|at| at.max(now + FORGET_EVERY));
        // One that is set already is not moved by what comes after it.
        let forget = forget.map(|at| self.wake.filter(|wake| *wake > now && *wake < at).unwrap_or(at));
        let pauses = self.pause_ends(now).chain(self.legacy_pauses().map(|(_, until)| until));
        let pauses = pauses.map(|until| if until > now { until } else { soon });
        let expiry = self.queues.expiring.get_min().map(|(time, _)| if *time > now { *time } else { soon });
        let count_visit = self.wake.filter(|wake| *wake > now).unwrap_or(Duration::MAX).min(now + LOOK_FOR_ROOM_EVERY);
        let count_visit = (!self.overfull_targets.is_empty()).then_some(count_visit);
        pauses.chain(expiry).chain(count_visit).chain(retry).chain(sweep).chain(forget).chain(self.throttle.due()).min()
    }

    fn forget_old(&mut self, now: Duration) {
        let is_old = |at: Duration, kept: Duration| now.saturating_sub(at) >= kept;
        for _ in 0..FORGOTTEN_AT_ONCE {
            if !self.ended_ids.get_min().is_some_and(|((at, _), _)| is_old(*at, IDS_KNOWN_FOR)) {
                break;
            }
            self.forget_oldest_id();
        }
        while self.replies.get_min().is_some_and(|((at, _), _)| is_old(*at, REPLIES_KEPT_FOR)) {
            self.forget_oldest_reply();
        }
    }
}
