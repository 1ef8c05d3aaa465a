//! Parses the spec keys `sleep` and `mailbox.rate`.

use super::super::document::{Element, ElementValue};
use super::super::keys::{self, MemberKeys};
use super::super::values::{SpecReader, TableEntries};
use pando_protocol::spec::{DeliveryRate, SleepSpec};

impl SpecReader<'_> {
    pub fn sleep(&mut self, element: &Element) -> Option<SleepSpec> {
        const EXPECTED: &str = "a table such as { after = \"1m\", keep = 0 }, or {} for these values";
        if let ElementValue::Boolean(sleeps) = element.value {
            return sleeps.then(SleepSpec::default);
        }
        self.subtable(element, "sleep", keys::SLEEP, EXPECTED)
            .map(|(sleep, _)| sleep)
    }

    /// Moves `sleep` into the settings of the mailbox, because it concerns all its workers together.
    pub(super) fn complete_sleep(&mut self, fields: TableEntries<'_>, member: &mut MemberKeys) {
        let Some(entry) = fields.entry("sleep").filter(|_| member.sleep.is_some()) else {
            return;
        };
        match &mut member.process.mailbox {
            Some(mailbox) => mailbox.sleep = member.sleep,
            None if fields.get("mailbox").is_some() => {}
            None => self.refuse(
                &entry.key_span,
                "only a message can wake a child that sleeps: add mailbox = {}, or remove sleep",
            ),
        }
    }

    pub fn delivery_rate(&mut self, element: &Element) -> Option<DeliveryRate> {
        let rate = self
            .text(element, "a text such as \"20/s\", \"5/m\" or \"100/h\"")?
            .parse();
        rate.map_err(|why: String| self.refuse(&element.span, why)).ok()
    }
}
