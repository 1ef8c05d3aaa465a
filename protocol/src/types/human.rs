//! Formats and parses times and amounts for people.

use std::time::Duration;

/// A duration for a table: `12 ms`, `3.4 s`, `42 s`, `2 m`, `3 h`, `5 d`. Rounded down.
pub fn duration(duration: Duration) -> String {
    let millis = duration.as_millis();
    let seconds = duration.as_secs();
    match seconds {
        0 => format!("{millis} ms"),
        1..10 => format!("{}.{} s", seconds, millis % 1000 / 100),
        10..60 => format!("{seconds} s"),
        60..3_600 => format!("{} m", seconds / 60),
        3_600..86_400 => format!("{} h", seconds / 3_600),
        _ => format!("{} d", seconds / 86_400),
    }
}

/// Works like [`duration`] for a number of milliseconds.
pub fn millis(millis: u64) -> String {
    duration(Duration::from_millis(millis))
}

/// Describes how long ago `at` was. Both times are milliseconds since the Unix epoch. The clocks of two machines differ
/// a little, so a time in the future is shown as `now`.
pub fn ago(at: u64, now: u64) -> String {
    match now.checked_sub(at) {
        None | Some(0) => "now".into(),
        Some(passed) => format!("{} ago", millis(passed)),
    }
}

/// Milliseconds since the Unix epoch by this machine's clock.
pub fn now() -> u64 {
    let since = std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// A number with its noun, such as `1 node` or `3 nodes`.
pub fn count(count: u64, thing: &str) -> String {
    if count == 1 {
        format!("1 {thing}")
    } else {
        format!("{count} {thing}s")
    }
}

/// A size such as `3.4 KiB` or `64 MiB`. Rounded down.
pub fn bytes(bytes: u64) -> String {
    let units = [("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
    match units.into_iter().find(|(_, each)| bytes >= *each) {
        None => format!("{bytes} B"),
        Some((unit, each)) if bytes.is_multiple_of(each) || bytes / each >= 10 => format!("{} {unit}", bytes / each),
        Some((unit, each)) => format!("{}.{} {unit}", bytes / each, bytes % each * 10 / each),
    }
}

/// A number of children, such as `1 child` or `3 children`.
pub fn children(count: usize) -> String {
    if count == 1 {
        "1 child".into()
    } else {
        format!("{count} children")
    }
}

/// Reads a duration: `500ms`, `1.5s`, `2m`, `1h30m`, `5 d`, or seconds without a unit.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let expected = || format!("{text:?} is not a duration: expected something like 500ms, 1.5s, 2m, 1h30m or 7d");
    let nanos = nanos_of(text.trim(), "s")
        .or_else(|| parse_nanos(text))
        .ok_or_else(expected)?;
    u64::try_from(nanos.saturating_add(500_000) / 1_000_000)
        .map(Duration::from_millis)
        .map_err(|_| expected())
}

/// Reads one or more pairs of a number and a unit, as nanoseconds. Specs and flags both use this.
pub fn parse_nanos(text: &str) -> Option<u128> {
    let mut rest = text.trim();
    let mut nanos = 0_u128;
    loop {
        let (number, after) = rest.split_at(
            rest.find(|c: char| !c.is_ascii_digit() && c != '.')
                .unwrap_or(rest.len()),
        );
        let (unit, after) = after.split_at(after.find(|c: char| c.is_ascii_digit()).unwrap_or(after.len()));
        nanos = nanos.saturating_add(nanos_of(number, unit.trim())?);
        rest = after;
        if rest.is_empty() {
            return Some(nanos);
        }
    }
}

/// Converts a decimal number with a unit, such as `1.5` and `s`, to nanoseconds. A huge number saturates instead of
/// giving `None`, so that it can be reported as too long and not as malformed.
fn nanos_of(number: &str, unit: &str) -> Option<u128> {
    let per_unit = u128::from(millis_of_unit(unit)?) * 1_000_000;
    let (whole, decimals) = number.split_once('.').unwrap_or((number, ""));
    if matches!(number, "" | ".") || !whole.bytes().chain(decimals.bytes()).all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    // Use only 15 decimal places. Later ones are worth less than a nanosecond, even if the unit is days.
    let fraction = format!("{decimals:0<15.15}").parse::<u128>().ok()? * per_unit / 10_u128.pow(15);
    let whole = format!("0{whole}").parse().unwrap_or(u128::MAX);
    Some(whole.saturating_mul(per_unit).saturating_add(fraction))
}

fn millis_of_unit(unit: &str) -> Option<u32> {
    Some(match unit {
        "ms" | "msec" => 1,
        "s" | "sec" | "secs" | "second" | "seconds" => 1_000,
        "m" | "min" | "mins" | "minute" | "minutes" => 60_000,
        "h" | "hr" | "hour" | "hours" => 3_600_000,
        "d" | "day" | "days" => 86_400_000,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_short_enough_for_a_column() {
        let shown: Vec<String> = [12, 999, 3_450, 42_900, 125_000, 7_300_000, 200_000_000]
            .into_iter()
            .map(millis)
            .collect();
        assert_eq!(shown, ["12 ms", "999 ms", "3.4 s", "42 s", "2 m", "2 h", "2 d"]);
        assert_eq!(ago(5_000, 4_000), "now");
        assert_eq!(ago(5_000, 6_500), "1.5 s ago");
    }

    #[test]
    fn durations_are_read_with_and_without_a_unit() {
        assert_eq!(parse_duration("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(parse_duration("30"), Ok(Duration::from_secs(30)));
        assert_eq!(parse_duration("2m"), Ok(Duration::from_secs(120)));
        for (text, millis) in [
            ("1.5s", 1_500),
            ("5 d", 432_000_000),
            ("1h30m", 5_400_000),
            ("0.1", 100),
        ] {
            assert_eq!(parse_duration(text), Ok(Duration::from_millis(millis)), "{text}");
        }
        for bad in ["", "s", "1,5s", "-3s", "1h30", "1 2s", "3w", "99999999999999999999h"] {
            assert!(parse_duration(bad).is_err(), "{bad:?}");
        }
    }
}
