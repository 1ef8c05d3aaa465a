//! Formats and parses points in time as RFC 3339 text.
//! They are counted in milliseconds since the Unix epoch and shown in UTC.

use std::time::Duration;

use jiff::civil::Date;
use jiff::fmt::strtime::BrokenDownTime;
use jiff::tz::Offset;

use crate::types::human;

const DAY: u64 = 86_400_000;
const EPOCH: Date = Date::constant(1970, 1, 1);
/// The calendar repeats itself after 400 years, which have this many days.
const CYCLE_DAYS: u64 = 146_097;

/// Date, time and zone as one word: `2026-11-30T12:03:04.120Z`.
pub fn full(at: u64) -> String {
    // Jiff's calendar ends with the year 9999, but any `u64` must be printable. So whole cycles of 400 years are taken
    // out here, and added back to the year below.
    let cycles = at / DAY / CYCLE_DAYS;
    let days = at / DAY % CYCLE_DAYS;
    let date = EPOCH.saturating_add(Duration::from_millis(days * DAY));
    let year = u64::from(date.year().unsigned_abs()) + cycles * 400;
    format!("{year}-{:02}-{:02}T{}", date.month(), date.day(), time_of_day(at))
}

/// Like [`full`], but without the milliseconds: `2026-11-30T12:03:04Z`.
pub fn to_second(at: u64) -> String {
    full(at - at % 1_000).replace(".000Z", "Z")
}

/// Formats `at` as a time of day if it lies on the same date as `now`, and with its date otherwise. This is for screens
/// that are redrawn.
pub fn short(at: u64, now: u64) -> String {
    if at / DAY == now / DAY {
        time_of_day(at)
    } else {
        full(at)
    }
}

/// Reads a date, a time of day, or both. The zone is UTC unless the text names another one. A time without a date is
/// the last such time before `now`. A number of 10 or 13 digits is a Unix time in seconds or milliseconds.
pub fn parse(text: &str, now: u64) -> Option<u64> {
    match (text.parse::<u64>(), text.len()) {
        (Ok(seconds), 10) => return Some(seconds * 1000),
        (Ok(millis), 13) => return Some(millis),
        _ => {}
    }
    let text = text.trim().to_ascii_uppercase();
    let text = text.trim_end_matches("UTC").trim_end_matches('Z').trim_end();
    let (date, time) = match text.split_once(['T', ' ']) {
        Some((date, time)) => (Some(date), time),
        None if text.contains(':') => (None, text),
        None => (Some(text), "00:00"),
    };
    let (time, zone) = time.split_at(time.find(['+', '-']).unwrap_or(time.len()));
    let time = time.trim_end().replace(',', ".");
    let time = read_as(&time, &["%H:%M", "%H:%M:%S%.f"])?.to_time().ok()?;
    let offset = match zone {
        "" => Offset::UTC,
        zone => read_as(zone, &["%:::z", "%z"])?.offset()?,
    };
    let day = date.map_or(Ok(EPOCH), |date| Date::strptime("%Y-%m-%d", date)).ok()?;
    let at = offset.to_timestamp(day.to_datetime(time)).ok()?.as_millisecond();
    match date {
        Some(_) => (day >= EPOCH).then_some(at.max(0) as u64),
        None => now.checked_sub(((now % DAY) as i64 - at).rem_euclid(DAY as i64) as u64),
    }
}

/// Reads a text in the first of these formats that fits.
fn read_as(text: &str, formats: &[&str]) -> Option<BrokenDownTime> {
    formats
        .iter()
        .find_map(|format| BrokenDownTime::parse(format, text).ok())
}

/// Reads the time for which a job should run, in milliseconds since the Unix epoch.
pub fn of_run(text: &str) -> Result<u64, String> {
    let expected = "expected a time such as 03:00, 2026-12-24T03:00:00Z or 2026-12-24T03:00+01:00";
    parse(text, human::now()).ok_or_else(|| expected.into())
}

/// Reads an age such as `10m` or a point in time, and returns that time since the Unix epoch.
pub fn since(text: &str) -> Result<Duration, String> {
    let now = human::now();
    let by_age = human::parse_duration(text)
        .ok()
        .map(|age| Duration::from_millis(now).saturating_sub(age));
    let expected = "expected an age such as 10m or 2h, or a time such as 14:30, 2026-12-24 or 2026-12-24T14:30:00Z";
    parse(text, now)
        .map(Duration::from_millis)
        .or(by_age)
        .ok_or_else(|| expected.into())
}

/// Checks that a span of time is not empty, and that it has no end if it is followed.
pub fn check_span(since: Option<Duration>, until: Option<Duration>, follow: bool) -> Result<(), String> {
    match (since, until) {
        (_, Some(_)) if follow => {
            Err("a stream with `until` has an end, so it cannot be followed: leave one out".into())
        }
        (Some(since), Some(until)) if until <= since => {
            let [since, until] = [since, until].map(|time| to_second(time.as_millis() as u64));
            Err(format!(
                "`until` is {until}, which is not after {since}: choose a later `until` or an earlier `since`"
            ))
        }
        _ => Ok(()),
    }
}

fn time_of_day(at: u64) -> String {
    let seconds = at % DAY / 1000;
    format!(
        "{:02}:{:02}:{:02}.{:03}Z",
        seconds / 3_600,
        seconds / 60 % 60,
        seconds % 60,
        at % 1000
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_796_040_184_120;

    #[test]
    fn a_time_is_parsed_from_rfc_3339_a_unix_timestamp_a_date_or_a_time_of_day() {
        for (text, meant) in [
            ("2026-11-30T12:03:04.120Z", "2026-11-30T12:03:04.120Z"),
            ("1796040184", "2026-11-30T12:03:04.000Z"),
            ("1796040184120", "2026-11-30T12:03:04.120Z"),
            ("2024-02-29", "2024-02-29T00:00:00.000Z"),
            ("2026-01-01 01:00+02:00", "2025-12-31T23:00:00.000Z"),
            ("2026-01-01 01:00:00.123456 -0530", "2026-01-01T06:30:00.123Z"),
            ("2026-1-5 3:00+02", "2026-01-05T01:00:00.000Z"),
            ("3:04:05,5", "2026-11-30T03:04:05.500Z"),
            ("12:00 UTC", "2026-11-30T12:00:00.000Z"),
            ("23:00:01.5", "2026-11-29T23:00:01.500Z"),
        ] {
            assert_eq!(parse(text, NOW).map(full).as_deref(), Some(meant), "{text}");
        }
        for bad in [
            "",
            "soon",
            "2026-02-29",
            "2026-13-01",
            "24:00",
            "12:00+",
            "12:00 CET",
            "-5m",
            "12:00:00.123x",
        ] {
            assert_eq!(parse(bad, NOW), None, "{bad}");
        }
    }

    #[test]
    fn times_are_shown_in_utc_and_the_short_form_omits_the_date_only_for_today() {
        assert_eq!(full(0), "1970-01-01T00:00:00.000Z");
        assert_eq!(full(951_868_799_999), "2000-02-29T23:59:59.999Z");
        assert_eq!(full(253_402_300_800_000), "10000-01-01T00:00:00.000Z");
        assert_eq!(full(u64::MAX), "584556019-04-03T14:25:51.615Z");
        assert_eq!(short(NOW, NOW + 1), "12:03:04.120Z");
        assert_eq!(short(NOW, NOW + DAY), "2026-11-30T12:03:04.120Z");
    }
}
