//! Points in time as RFC 3339 text. They are counted in milliseconds since the Unix epoch and shown in UTC.

const DAY: u64 = 86_400_000;

/// Date, time and zone as one word: `2026-11-30T12:03:04.120Z`.
pub fn full(at: u64) -> String {
    let days = at / DAY;
    let mut year = 1970 + days / 366;
    while days_before(year + 1) <= days {
        year += 1;
    }
    let (mut month, mut day) = (1, days - days_before(year));
    while day >= days_in(month, year) {
        day -= days_in(month, year);
        month += 1;
    }
    format!("{year}-{month:02}-{:02}T{}", day + 1, time_of_day(at))
}

/// Like [`full`], but without the date if that is the date of `now`. This is for screens that are redrawn.
pub fn short(at: u64, now: u64) -> String {
    if at / DAY == now / DAY { time_of_day(at) } else { full(at) }
}

fn time_of_day(at: u64) -> String {
    let seconds = at % DAY / 1000;
    format!("{:02}:{:02}:{:02}.{:03}Z", seconds / 3_600, seconds / 60 % 60, seconds % 60, at % 1000)
}

/// The days from the epoch to the start of a year.
fn days_before(year: u64) -> u64 {
    let leap_years = |until: u64| until / 4 - until / 100 + until / 400;
    (year - 1970) * 365 + leap_years(year - 1) - leap_years(1969)
}

fn days_in(month: u64, year: u64) -> u64 {
    match month {
        2 if days_before(year + 1) - days_before(year) == 366 => 29,
        2 => 28,
        4 | 6 | 9 | 11 => 30,
        _ => 31,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_796_040_184_120;

    #[test]
    fn a_time_has_its_zone_and_another_day_has_its_date() {
        assert_eq!(full(0), "1970-01-01T00:00:00.000Z");
        assert_eq!(full(951_868_799_999), "2000-02-29T23:59:59.999Z");
        assert_eq!(short(NOW, NOW + 1), "12:03:04.120Z");
        assert_eq!(short(NOW, NOW + DAY), "2026-11-30T12:03:04.120Z");
    }
}
