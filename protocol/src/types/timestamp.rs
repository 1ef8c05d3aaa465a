//! Formats and parses points in time as RFC 3339 text.
//! They are counted in milliseconds since the Unix epoch and shown in UTC.

use std::time::Duration;

use jiff::civil::Date;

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
    let utc = parse_time(time.trim_end())? - parse_zone(zone)?;
    match date {
        Some(date) => Some((parse_date(date)? * DAY).saturating_add_signed(utc)),
        None => now.checked_sub(((now % DAY) as i64 - utc).rem_euclid(DAY as i64) as u64),
    }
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

/// Days since the epoch.
fn parse_date(text: &str) -> Option<u64> {
    let [year @ 1970..=9999, month @ 1..=12, day @ 1..=31] = numbers(text, '-')?[..] else {
        return None;
    };
    let date = Date::new(year as i16, month as i8, day as i8).ok()?;
    Some(date.duration_since(EPOCH).as_hours().unsigned_abs() / 24)
}

/// Milliseconds since midnight.
fn parse_time(text: &str) -> Option<i64> {
    let (whole, fraction) = text.split_once(['.', ',']).unwrap_or((text, "0"));
    let seconds = match numbers(whole, ':')?[..] {
        [hour @ 0..24, minute @ 0..60] if whole == text => hour * 3_600 + minute * 60,
        [hour @ 0..24, minute @ 0..60, second @ 0..=60] => hour * 3_600 + minute * 60 + second,
        _ => return None,
    };
    let millis: i64 = format!("{fraction:0<3.3}").parse().ok()?;
    fraction
        .bytes()
        .all(|byte| byte.is_ascii_digit())
        .then_some(seconds as i64 * 1000 + millis)
}

/// Milliseconds ahead of UTC, from `+02:00`, `+0200` or `+02`.
fn parse_zone(text: &str) -> Option<i64> {
    let Some((sign, digits)) = text.split_at_checked(1) else {
        return Some(0);
    };
    let (hours, minutes) = digits.split_once(':').or(digits.split_at_checked(2))?;
    parse_time(&format!("{hours}:0{minutes}")).map(|offset| if sign == "-" { -offset } else { offset })
}

fn numbers(text: &str, separator: char) -> Option<Vec<u64>> {
    text.split(separator).map(|number| number.parse().ok()).collect()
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
