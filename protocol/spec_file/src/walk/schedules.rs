//! Parses the spec key `mailbox.schedule`, and the time `zone` that a supervisor gives to the schedules below it.

use super::super::document::{Element, ElementValue};
use super::super::keys;
use super::super::values::{SpecReader, TableEntries};
use crate::cron::{BadCron, CronTimes};
use pando_protocol::spec::{MAX_SCHEDULES, ScheduleSpec};

impl SpecReader<'_> {
    /// Reads `mailbox.schedule` of the current member into the tree's policies. The value is one table, or an array of
    /// them.
    pub fn collect_schedules(&mut self, element: &Element) {
        let items = match &element.value {
            ElementValue::Array(items) => &items[..],
            _ => std::slice::from_ref(element),
        };
        // Read at most one schedule more than is allowed. That is enough for the later validation to refuse the spec.
        let schedules: Vec<_> = items
            .iter()
            .take(MAX_SCHEDULES + 1)
            .filter_map(|item| self.schedule(item))
            .collect();
        if !schedules.is_empty() {
            self.policies.schedules.insert(self.at.clone(), schedules);
        }
    }

    /// Makes the `zone` of a supervisor the default for the children that are read next.
    pub fn pass_zone_on(&mut self, fields: TableEntries<'_>) {
        let Some(Element {
            value: ElementValue::Text(zone),
            span,
            ..
        }) = fields.get("zone")
        else {
            return;
        };
        match CronTimes::new("@daily", zone) {
            Ok(_) => self.zone = Some(zone.as_str().into()),
            Err(error) => self.refuse(span, error.to_string()),
        }
    }

    /// Gives a schedule without a `zone` that of its supervisor.
    pub fn inherit_zone(&self, fields: TableEntries<'_>, schedule: &mut ScheduleSpec) {
        if let (None, Some(zone)) = (fields.get("zone"), &self.zone) {
            schedule.zone = zone.clone();
        }
    }

    fn schedule(&mut self, element: &Element) -> Option<ScheduleSpec> {
        let expected = "a table such as { cron = \"0 3 * * *\", zone = \"Europe/Berlin\", payload = \"clean up\" }";
        let earlier = self.findings.len();
        let (mut spec, fields) = self.subtable(element, "mailbox.schedule", keys::SCHEDULE, expected)?;
        self.inherit_zone(fields, &mut spec);
        if self.findings.len() > earlier {
            return None;
        }
        let without_times = || match CronTimes::new(&spec.cron, &spec.zone).err()? {
            _ if fields.get("cron").is_none() => {
                Some(("cron", format!("a schedule without cron: expected {expected}")))
            }
            error @ BadCron::Zone => Some(("zone", error.to_string())),
            error => Some(("cron", error.to_string())),
        };
        let Some((key, what)) = spec.mistake().or_else(without_times) else {
            return Some(spec);
        };
        self.refuse(&fields.get(key).unwrap_or(element).span, what);
        None
    }
}
