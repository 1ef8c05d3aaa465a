//! Parses durations as people write them: `50ms`, `1.5s`, `5min`, `1h30m`, `7d`.

use std::time::Duration;

use pando_protocol::human::parse_nanos;
use pando_protocol::spec::MAX_TIME;

/// Why a text is not a valid duration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum BadDuration {
    #[error(
        "{0:?} is not a duration: expected a number and one of ms, s, m, h, d, such as \"50ms\", \"1.5s\" or \"1h30m\""
    )]
    Form(String),
    #[error("{0:?} is too long: at most a year (8760h)")]
    TooLong(String),
}

/// Parses a duration. It has one or more parts, and each part is a number and a unit.
pub(super) fn parse(text: &str) -> Result<Duration, BadDuration> {
    let shown = || super::document::shortened(text);
    let nanos = parse_nanos(text).ok_or_else(|| BadDuration::Form(shown()))?;
    let duration = u64::try_from(nanos).map(Duration::from_nanos).ok();
    duration
        .filter(|duration| *duration <= MAX_TIME)
        .ok_or_else(|| BadDuration::TooLong(shown()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_is_a_number_and_a_unit() {
        for (text, millis) in [
            ("0s", 0),
            ("50ms", 50),
            ("0.5ms", 0),
            ("1.5s", 1_500),
            ("0.25m", 15_000),
            ("24h", 86_400_000),
            ("007s", 7_000),
            ("1h30m", 5_400_000),
            ("1m 30s", 90_000),
            ("7d", 604_800_000),
            (".5s", 500),
            ("1.0000000s", 1_000),
            ("5min", 300_000),
            (" 2 hours ", 7_200_000),
            ("8760h", 31_536_000_000),
        ] {
            assert_eq!(parse(text).map(|d| d.as_millis()), Ok(millis), "{text}");
            assert!(
                pando_protocol::human::parse_duration(text).is_ok_and(|flag| flag.as_millis().abs_diff(millis) <= 1)
            );
        }
        assert_eq!(parse("0.000001ms"), Ok(Duration::from_nanos(1)));
    }

    #[test]
    fn malformed_durations_are_refused() {
        for text in [
            "", "5", "s", "5M", "1 2s", "+5s", "-5s", ".s", "1.5.5s", "1e3s", "5us", "1m30", "1m.5s",
        ] {
            assert!(matches!(parse(text), Err(BadDuration::Form(_))), "{text:?}");
        }
        for text in ["٣s", "5ſ", "infinity", "５s"] {
            assert!(matches!(parse(text), Err(BadDuration::Form(_))), "{text:?}");
        }
    }

    #[test]
    fn a_duration_of_more_than_a_year_is_refused_whatever_its_size() {
        for text in [
            "8761h",
            "8760.1h",
            "99999999999999999999h",
            &format!("{}ms", "9".repeat(100_000)),
        ] {
            assert!(
                matches!(parse(text), Err(BadDuration::TooLong(_))),
                "{}",
                &text[..text.len().min(30)]
            );
        }
    }
}
