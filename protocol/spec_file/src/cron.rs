//! Computes the times of a cron expression in a time zone.
//! The replicated state machine must not use this module, because time zone data differs between machines, and voters
//! would reach different states.

use croner::parser::{CronParser, FixedTimeRule, Year};
use croner::{Cron, YEAR_UPPER_LIMIT};
use jiff::Timestamp;
use jiff::tz::{self, TimeZone, TimeZoneDatabase};

use pando_protocol::{cron_fields, human};

/// The start of the search that tests whether a cron expression ever matches, in milliseconds since the Unix epoch.
///
/// If nothing matches, the cron library searches up to a fixed last year. Starting fifty years before that year keeps
/// the search short. Fifty years are enough, because every date falls on every weekday in that span.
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
    /// Parses a cron expression and looks up its time zone. It prefers the machine's time zone database, which may be
    /// newer than the one built into Pando.
    pub fn new(expression: &str, zone: &str) -> Result<Self, BadCron> {
        let unreadable = |_| BadCron::Expression(mistake_in(expression));
        let cron = parser_for(expression).parse(expression).map_err(unreadable)?;
        let zone = tz::db()
            .get(zone)
            .or_else(|_| TimeZoneDatabase::bundled().get(zone))
            .map_err(|_| BadCron::Zone)?;
        let times = Self { cron, zone };
        times.after(LATE_START).map(|_| times)
    }

    /// The first matching time after `at`, or an error if there is none. Both times are milliseconds since the Unix
    /// epoch.
    pub fn after(&self, at: u64) -> Result<u64, BadCron> {
        let start = Timestamp::from_second((at / 1000).cast_signed()).map_err(|_| BadCron::Never)?;
        let next = self
            .cron
            .find_next_occurrence(&start.to_zoned_datetime(self.zone.clone()), false);
        let next = next
            .ok()
            .and_then(|next| u64::try_from(next.timestamp().as_millisecond()).ok());
        next.filter(|next| *next > at).ok_or(BadCron::Never)
    }
}

/// Describes what is wrong with an invalid cron expression. The cron library does not say which field it refuses, so
/// this parses each field alone.
fn mistake_in(expression: &str) -> String {
    let Some(fields) = cron_fields::fields(expression) else {
        return match expression.split_whitespace().count() {
            1 if expression.trim().starts_with('@') => {
                "the short forms are @hourly, @daily, @weekly, @monthly and @yearly".into()
            }
            count => format!(
                "it has {}, but needs 5, or 6 with the second first",
                human::count(count as u64, "field")
            ),
        };
    };
    let refused = fields.iter().enumerate().find(|(at, (text, _))| {
        let mut alone = vec!["*"; fields.len()];
        alone[*at] = text;
        let alone = alone.join(" ");
        parser_for(&alone).parse(&alone).is_err()
    });
    refused.map_or_else(
        || "its fields do not go together".into(),
        |(_, (text, field))| field.mistake(text),
    )
}

/// Returns a parser that follows two rules of Vixie cron for this expression.
///
/// If the minute or the hour begins with `*`, the job counts as having no fixed time of day. That decides how it runs
/// when daylight saving time skips or repeats an hour.
///
/// If the day or the weekday begins with `*`, a date must match both of these fields. Otherwise, it is enough to match
/// one of them.
fn parser_for(expression: &str) -> CronParser {
    let builder = CronParser::builder().year(Year::Disallowed).sloppy_ranges(true);
    let stars: Vec<bool> = expression
        .split_whitespace()
        .map(|field| field.starts_with('*'))
        .collect();
    let [.., minute, hour, day, _, weekday] = stars[..] else {
        return builder.build();
    };
    let rule = if minute || hour {
        FixedTimeRule::SingleValue
    } else {
        FixedTimeRule::All
    };
    builder.fixed_time_rule(rule).dom_and_dow(day || weekday).build()
}
