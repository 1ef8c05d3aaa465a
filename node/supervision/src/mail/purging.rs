//! Operators delete waiting messages and dead letters.

use std::time::Duration;

use pando_protocol::ids::Path;
use pando_protocol::mail::Letters;
use pando_protocol::rejection::Rejection;

use super::context::Mail;
use super::crashes::Finding;
use super::sending::any_mailbox;
use super::{Chore, Mailbox};
use crate::command::EventKind;

impl Mail<'_> {
    /// Forgets dead letters.
    pub fn purge_dead(&mut self, from: &Path, letters: &Letters) -> Result<u64, Rejection> {
        let chosen = self.chosen(from, letters)?;
        let now = self.now();
        let mailbox = self.mailbox(from);
        for number in &chosen {
            mailbox.purge_letter(now, *number);
        }
        let count = chosen.len() as u64;
        if count > 0 {
            let text = format!("{count} dead letters of {from} were purged by an operator");
            self.event(EventKind::MailPurged, from, text);
        }
        self.mail_changed(from);
        Ok(count)
    }

    /// Forgets the messages that wait; how many those are.
    pub fn purge_waiting(&mut self, from: &Path) -> Result<u64, Rejection> {
        let count = any_mailbox(self.cluster, from)?.waiting();
        self.mailbox(from).begin_sweep(Chore::PurgeWaiting);
        self.sweep(from);
        self.mail_changed(from);
        Ok(count)
    }

    pub(super) fn purge(&mut self, at: &Path, number: u64) {
        self.absolve(at, number, Finding::Unknown);
        self.end_message(at, number, Err("it was purged by an operator".into()));
        self.mailbox(at).ledger.purged += 1;
    }
}

impl Mailbox {
    /// Forgets a dead letter for good.
    pub(super) fn purge_letter(&mut self, now: Duration, number: u64) {
        let Some(letter) = self.dead.remove(&number) else { return };
        self.bytes -= letter.weight();
        self.ledger.purged += 1;
        self.remember_id(now, number, letter.content.id());
    }
}
