//! Parses the keys `job` and `cron`, and the keys that only jobs have.

use super::super::document::{Element, ElementValue};
use super::super::keys::MemberKeys;
use super::super::values::{SpecReader, TableEntries};
use crate::cron::{BadCron, CronTimes};
use pando_protocol::job::{JobSpec, MAX_RETRIES};
use pando_protocol::spec::{Attempts, Restart};

/// The keys that mean nothing without `cron`.
const OF_SCHEDULES: [&str; 3] = ["zone", "missed", "missed_after"];
/// The keys that mean nothing without `job` or `cron`.
const OF_JOBS: [&str; 2] = ["timeout", "retries"];

/// Whether only jobs have this spec key, such as `timeout` or `retries`.
///
/// This selects an error message. If an inline table has a key that belongs to the child itself, the usual advice is to
/// move the key out of that table. A key of jobs is reported as unknown instead.
pub(crate) fn is_job_key(name: &str) -> bool {
    OF_SCHEDULES.contains(&name) || OF_JOBS.contains(&name)
}

impl SpecReader<'_> {
    /// Reads the key `retries`.
    pub fn retries(&mut self, element: &Element) -> Option<Attempts> {
        match element.value {
            ElementValue::Text(_) if self.number(element).is_none() => {
                self.choice(element, &[("unlimited", Attempts::Unlimited)])
            }
            _ => self.integer(element, 0..=MAX_RETRIES).map(Attempts::Limited),
        }
    }

    /// Makes a child with `cron` or `job = true` a job. `is_readable` says whether its keys were read without a mistake.
    pub fn complete_job(&mut self, fields: TableEntries<'_>, member: &mut MemberKeys, is_readable: bool) {
        let cron = fields.get("cron");
        let mut keys = std::mem::take(&mut member.job);
        self.inherit_zone(fields, &mut keys.schedule);
        let is_job = cron.is_some() || keys.job == Some(true);
        // Finds keys such as `zone` or `retries`, to report them below if the child lacks the `cron` or `job` that they
        // need. They are not reported if the child already has a mistake, which may be a misspelled `cron` or `job`.
        let given = |names: &'static [&'static str]| names.iter().filter_map(move |name| fields.entry(name));
        if is_readable && cron.is_none() {
            for entry in given(&OF_SCHEDULES) {
                let what = format!(
                    "{} means nothing without cron: add a cron expression, or remove this key",
                    entry.key
                );
                self.refuse(&entry.key_span, what);
            }
        }
        if is_readable && !is_job {
            for entry in given(&OF_JOBS) {
                let what = format!(
                    "only a job has {}: add cron or job = true, or remove this key",
                    entry.key
                );
                self.refuse(&entry.key_span, what);
            }
        }
        if !is_job {
            return;
        }
        if let Some(entry) = fields.entry("job")
            && keys.job == Some(false)
        {
            self.refuse(
                &entry.key_span,
                "a child with cron is always a job: remove job = false, or remove cron",
            );
        }
        if let Some(cron) = cron
            && is_readable
            && keys.schedule.mistake().is_none()
            && let Err(error) = CronTimes::new(&keys.schedule.cron, &keys.schedule.zone)
        {
            let zone = if error == BadCron::Zone {
                fields.get("zone")
            } else {
                None
            };
            let place = zone.unwrap_or(cron);
            self.refuse(&place.span, error.to_string());
        }
        if fields.get("restart").is_none() {
            member.restart = Restart::Temporary;
        }
        let (retries, retries_forever) = match keys.retries {
            Some(Attempts::Limited(retries)) => (retries, false),
            Some(Attempts::Unlimited) => (0, true),
            None => (0, false),
        };
        let schedule = cron.map(|_| keys.schedule);
        let timeout = keys.timeout;
        member.process.job = Some(Box::new(JobSpec {
            schedule,
            timeout,
            retries,
            retries_forever,
            ..JobSpec::default()
        }));
    }
}
