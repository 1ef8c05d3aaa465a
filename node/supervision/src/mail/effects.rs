//! What a `done` changes beside its message: the state of its key, and other mailboxes. All of it takes effect, or nothing.

use std::time::Duration;

use pando_protocol::ids::{NodeName, Path};
use pando_protocol::keyed::{Effects, FollowUp, StateChange};
use pando_protocol::mail::MAX_MAIL_BYTES;
use pando_protocol::schedule::{MAX_DELAY, SendTime};

use super::context::Mail;
use super::permission::may_send;
use super::sending::{Accepted, open_mailbox};
use super::{Delivery, Mailbox};
use crate::state::cluster::Cluster;

/// A mailbox that pauses for an overfull target looks again after this time. The target has a long backlog meanwhile.
pub(super) const LOOK_FOR_ROOM_EVERY: Duration = Duration::from_millis(250);

impl Mail<'_> {
    /// Ends a message with its effects. If one of them is impossible, the message becomes a dead letter instead.
    pub(super) fn done_with(&mut self, held: &Delivery, node: &NodeName, mut effects: Effects) {
        let at = &held.mailbox;
        let key = self.mailbox(at).messages.get(held.message).and_then(|message| message.content.key().cloned());
        let follow_ups = match self.check(&held.worker, key.is_some(), &mut effects) {
            Ok(follow_ups) => follow_ups,
            Err(why) => {
                return self.reject(held, node, &why, format!("the result of {} was refused: {why}", held.worker));
            }
        };
        let mailbox = self.mailbox(at);
        let state_bytes = mailbox.keys.state_bytes;
        match (key, effects.state) {
            _ if mailbox.is_being_purged() => {}
            (Some(key), StateChange::Replace(state)) => mailbox.set_state(&key, Some(state)),
            (Some(key), StateChange::Delete) => mailbox.set_state(&key, None),
            (None, _) | (_, StateChange::Keep) => {}
        }
        let has_grown = mailbox.keys.state_bytes > state_bytes;
        self.done(held, effects.reply);
        if has_grown {
            self.pause_if_overfull(at, at);
        }
        for (to, message, due) in follow_ups {
            *self.work += 1;
            self.follow_up(&to, message, due);
            self.pause_if_overfull(at, &to);
        }
    }

    /// Takes the follow-ups out of the effects, each with its target and its due time.
    fn check(
        &self,
        worker: &Path,
        has_key: bool,
        effects: &mut Effects,
    ) -> Result<Vec<(Path, Accepted, Option<u64>)>, String> {
        effects.check_size()?;
        if !has_key && effects.state != StateChange::Keep {
            return Err("it changes the state, but the message has no key; send the message with a key".into());
        }
        let check = |(place, follow_up): (u64, FollowUp)| {
            let FollowUp { to, message, delay, .. } = follow_up;
            let refused = |why: String| format!("follow-up {place} cannot be sent: {why}");
            may_send(self.cluster, worker, &to)
                .and_then(|()| open_mailbox(self.cluster, &to))
                .map_err(|rejection| refused(rejection.to_string()))?;
            let due = self.due_time(Some(SendTime::After(delay)));
            let due = due.map_err(|_| refused(format!("its delay is above {} days", MAX_DELAY.as_secs() / 86_400)))?;
            Ok((to, Accepted::check(message, false).map_err(refused)?, due))
        };
        (1..).zip(std::mem::take(&mut effects.follow_ups)).map(check).collect()
    }

    fn pause_if_overfull(&mut self, at: &Path, target: &Path) {
        if is_overfull(self.cluster, target) {
            self.mailbox(at).overfull_targets.insert(target.clone());
        }
    }

    /// Whether a mailbox must still pause for one of its targets.
    pub(super) fn waits_for_room(&mut self, at: &Path) -> bool {
        if self.mailbox(at).overfull_targets.is_empty() {
            return false;
        }
        let mut targets = std::mem::take(&mut self.mailbox(at).overfull_targets);
        let is_open = self.mailbox(at).closed.is_none();
        targets.retain(|target| is_open && is_overfull(self.cluster, target));
        let mailbox = self.mailbox(at);
        mailbox.overfull_targets = targets;
        !mailbox.overfull_targets.is_empty()
    }
}

/// Whether a mailbox, or all of them together, exceeds twice a limit.
fn is_overfull(cluster: &Cluster, at: &Path) -> bool {
    let exceeds = |mailbox: &Mailbox| {
        mailbox.count() > 2 * u64::from(mailbox.spec.max_messages)
            || mailbox.bytes > 2 * mailbox.spec.max_bytes
            || cluster.head.mail_bytes > 2 * MAX_MAIL_BYTES
    };
    cluster.mailbox(at).is_some_and(|mailbox| mailbox.closed.is_none() && exceeds(mailbox))
}
