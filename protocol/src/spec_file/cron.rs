//! The times of a cron expression in a time zone. The rules must not use this, because zone data differs between machines.

use croner::parser::{CronParser, FixedTimeRule, Year};
use croner::{Cron, YEAR_UPPER_LIMIT};
use jiff::Timestamp;
use jiff::tz::{self, TimeZone, TimeZoneDatabase};

use crate::types::{cron_fields, human};

/// Fifty years before the library gives up a search. Every date meets every weekday in that span, so a search from here
/// finds out quickly whether an expression ever matches.
const LATE_START: u64 = (YEAR_UPPER_LIMIT as u64 - 50 - 1970) * 31_556_952_000;

/// A cron expression with its time zone.
#[derive(Debug)]
pub struct CronTimes {
    cron: Cron,
    zone: TimeZone,
}

/// Why a schedule has no times.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadCron {
    /// The expression cannot be read.
    #[error("this is not a cron expression ({0}): write minute, hour, day, month and weekday, such as \"0 3 * * *\"")]
    Expression(String),
    /// The expression names a date that does not exist, such as 30 February.
    #[error("this cron expression never matches: check its day and month")]
    Never,
    /// Neither the machine nor Pando knows the zone.
    #[error("unknown time zone: expected a name such as \"Europe/Berlin\" or \"UTC\"")]
    Zone,
}

impl CronTimes {
    /// Reads an expression and looks up its zone. The machine's zone data comes first, because it may be newer than Pando's.
    pub fn new(expression: &str, zone: &str) -> Result<Self, BadCron> {
        let unreadable = |_| BadCron::Expression(mistake_in(expression));
        let cron = parser_for(expression).parse(expression).map_err(unreadable)?;
        let zone = tz::db().get(zone).or_else(|_| TimeZoneDatabase::bundled().get(zone)).map_err(|_| BadCron::Zone)?;
        let times = Self { cron, zone };
        times.after(LATE_START).map(|_| times)
    }

    /// The first matching time after `at`, or an error if there is none. Both times are milliseconds since the Unix
    /// epoch.
    pub fn after(&self, at: u64) -> Result<u64, BadCron> {
        let start = Timestamp::from_second((at / 1000).cast_signed()).map_err(|_| BadCron::Never)?;
        let next = self.cron.find_next_occurrence(&start.to_zoned_datetime(self.zone.clone()), false);
        let next = next.ok().and_then(|next| u64::try_from(next.timestamp().as_millisecond()).ok());
        next.filter(|next| *next > at).ok_or(BadCron::Never)
    }
}

/// The library does not say which field it refuses, so each field is tried alone.
fn mistake_in(expression: &str) -> String {
    let Some(fields) = cron_fields::fields(expression) else {
        return match expression.split_whitespace().count() {
            1 if expression.trim().starts_with('@') => {
                "the short forms are @hourly, @daily, @weekly, @monthly and @yearly".into()
            }
            count => format!("it has {}, but needs 5, or 6 with the second first", human::count(count as u64, "field")),
        };
    };
    let refused = fields.iter().enumerate().find(|(at, (text, _))| {
        let mut alone = vec!["*"; fields.len()];
        alone[*at] = text;
        let alone = alone.join(" ");
        parser_for(&alone).parse(&alone).is_err()
    });
    refused.map_or_else(|| "its fields do not go together".into(), |(_, (text, field))| field.mistake(text))
}

/// Vixie cron decides two things by whether fields begin with a star: whether a job has a fixed time of day when the
/// clocks change, and whether both the day and the weekday must match.
fn parser_for(expression: &str) -> CronParser {
    let builder = CronParser::builder().year(Year::Disallowed).sloppy_ranges(true);
    let stars: Vec<bool> = expression.split_whitespace().map(|field| field.starts_with('*')).collect();
    let [.., minute, hour, day, _, weekday] = stars[..] else { return builder.build() };
    let rule = if minute || hour { FixedTimeRule::SingleValue } else { FixedTimeRule::All };
    builder.fixed_time_rule(rule).dom_and_dow(day || weekday).build()
}
