//! Defines the key `mailbox.schedule`, which sends messages on a cron schedule.
//! Only voters need it, so it is stored in the tree's `policies` and not in the process spec.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::mailbox::check_key;
use super::{MAX_TIME, SpecMistake, TreeSpec, Work};
use crate::types::codec::table as added;
use crate::types::ids::Path;

/// The most schedules in one tree. Applying a spec visits all of them in one step.
pub const MAX_SCHEDULES: usize = 1_000;
/// The most bytes in the payload of a schedule. Every stored spec holds a copy.
const MAX_PAYLOAD: usize = 16 << 10;
/// The most bytes in a cron expression or the name of a time zone. Both are written to the Raft log each time the
/// schedule fires.
const MAX_TEXT: usize = 256;

/// A message that is sent at the times of a cron expression.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleSpec {
    /// The expression.
    pub cron: Arc<str>,
    /// The name of the time zone. Default UTC.
    pub zone: Arc<str>,
    /// The payload of each message. Default empty.
    pub payload: Arc<str>,
    /// What happens to missed times.
    pub missed: Missed,
    /// A scheduled time counts as missed if its message would be sent more than this late. Default one minute.
    pub missed_after: Duration,
    /// The key of each message. Default none.
    #[serde(default, with = "added::ScheduledMessageKey")]
    pub key: Option<String>,
    /// Whether each message is unique, so that it is dropped while an earlier one still waits. Default false.
    #[serde(default, with = "added::ScheduleUnique")]
    pub unique: bool,
}

/// What happens to the times that a schedule has missed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "json", derive(utoipa::ToSchema))]
pub enum Missed {
    /// One message is sent for all of them. This is the default.
    Once,
    /// No message is sent.
    Skip,
}

impl Default for ScheduleSpec {
    fn default() -> Self {
        let missed_after = Duration::from_secs(60);
        Self {
            cron: "".into(),
            zone: "UTC".into(),
            payload: "".into(),
            missed: Missed::Once,
            missed_after,
            key: None,
            unique: false,
        }
    }
}

impl ScheduleSpec {
    /// Returns the first key of this schedule that has a wrong value, with the error text.
    ///
    /// It does not parse the cron expression or the time zone. The replicated state machine calls this and needs the
    /// same result on every node, but parsers and time zone data can differ between nodes.
    pub fn mistake(&self) -> Option<(&'static str, String)> {
        let texts = [
            ("cron", &self.cron, MAX_TEXT),
            ("zone", &self.zone, MAX_TEXT),
            ("payload", &self.payload, MAX_PAYLOAD),
        ];
        if let Some((key, text, most)) = texts.into_iter().find(|(_, text, most)| text.len() > *most) {
            return Some((
                key,
                format!(
                    "the {key} of a schedule has {} bytes: at most {most} are allowed",
                    text.len()
                ),
            ));
        }
        if let Some(Err(why)) = self.key.as_deref().map(check_key) {
            return Some(("key", format!("the schedule is refused: {why}")));
        }
        if self.unique && self.key.is_none() {
            let what = "a schedule with unique needs a key: add one that names its work, such as key = \"cleanup\"";
            return Some(("unique", what.into()));
        }
        let is_in_range = (Duration::from_secs(1)..=MAX_TIME).contains(&self.missed_after);
        (!is_in_range).then(|| {
            (
                "missed_after",
                "missed_after is out of range: expected 1s to 8760h".into(),
            )
        })
    }
}

impl TreeSpec {
    pub(super) fn schedule_mistakes(&self) -> Vec<SpecMistake> {
        if self.policies.schedules.is_empty() {
            return Vec::new();
        }
        let has_mailbox = |work: &Work| match work {
            Work::Process(process) => process.mailbox.is_some(),
            Work::Pool(pool) => pool.process.mailbox.is_some(),
            Work::Supervisor(_) => false,
        };
        let mailboxes: BTreeSet<Path> = self
            .children()
            .into_iter()
            .filter(|(_, child)| has_mailbox(&child.work))
            .map(|(path, _)| path)
            .collect();
        let mut mistakes = Vec::new();
        let mut count = 0;
        for (at, schedules) in &self.policies.schedules {
            let mut refuse = |what| {
                mistakes.push(SpecMistake {
                    at: at.clone(),
                    key: "mailbox.schedule".into(),
                    what,
                });
            };
            count += schedules.len();
            if count > MAX_SCHEDULES {
                refuse(format!(
                    "a tree may have at most {MAX_SCHEDULES} schedules: split it into several trees"
                ));
                break;
            }
            if !mailboxes.contains(at) {
                refuse("only the mailbox of a worker or pool in this spec can have a schedule".into());
            }
            schedules
                .iter()
                .filter_map(ScheduleSpec::mistake)
                .for_each(|(_, what)| refuse(what));
        }
        mistakes
    }
}
