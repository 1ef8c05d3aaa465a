//! Tests the spec key `mailbox.schedule`, and the times of cron expressions.

use pando_protocol::timestamp;
use pando_spec_file::cron::CronTimes;

use super::{CHILD, only_mistake, toml};

/// The next three times in Berlin after a time in 2027, as month, day and time in UTC.
fn times(cron: &str, after: &str) -> String {
    let times = CronTimes::new(cron, "Europe/Berlin").unwrap();
    let all = std::iter::successors(timestamp::parse(&format!("2027-{after}"), 0), |at| {
        times.after(*at).ok()
    });
    all.skip(1)
        .take(3)
        .map(|at| timestamp::full(at)[5..16].to_owned())
        .collect::<Vec<_>>()
        .join(" ")
}

#[test]
fn a_fixed_time_that_the_clocks_skip_fires_right_after_the_change() {
    assert_eq!(
        times("30 2 * * *", "03-27T00:00"),
        "03-27T01:30 03-28T01:00 03-29T00:30"
    );
    assert_eq!(
        times("30 2,14 * * *", "03-28T00:00"),
        "03-28T01:00 03-28T12:30 03-29T00:30"
    );
    assert_eq!(
        times("30 0-23/2 * * *", "03-28T00:00"),
        "03-28T01:00 03-28T02:30 03-28T04:30"
    );
    assert_eq!(
        times("30 * * * *", "03-28T00:00"),
        "03-28T00:30 03-28T01:30 03-28T02:30"
    );
    assert_eq!(
        times("*/30 2 * * *", "03-28T00:00"),
        "03-29T00:00 03-29T00:30 03-30T00:00"
    );
}

#[test]
fn a_fixed_time_that_the_clocks_repeat_fires_once() {
    assert_eq!(
        times("30 2 * * *", "10-30T00:00"),
        "10-30T00:30 10-31T00:30 11-01T01:30"
    );
    assert_eq!(
        times("30 2 * * *", "10-31T01:10"),
        "11-01T01:30 11-02T01:30 11-03T01:30"
    );
    assert_eq!(
        times("15,45 2 * * *", "10-31T00:00"),
        "10-31T00:15 10-31T00:45 11-01T01:15"
    );
    assert_eq!(
        times("30 * * * *", "10-31T00:00"),
        "10-31T00:30 10-31T01:30 10-31T02:30"
    );
    assert_eq!(
        times("@hourly", "10-30T23:59:59.999"),
        "10-31T00:00 10-31T01:00 10-31T02:00"
    );
    assert_eq!(times("* * * * *", "10-31T00:58"), "10-31T00:59 10-31T01:00 10-31T01:01");
}

#[test]
fn day_and_weekday_combine_as_in_vixie_cron() {
    assert_eq!(times("0 12 5 * mon", "01-01"), "01-04T11:00 01-05T11:00 01-11T11:00");
    assert_eq!(times("0 12 */2 * 1", "01-01"), "01-11T11:00 01-25T11:00 02-01T11:00");
    assert_eq!(times("0 12 * * 7", "01-01"), "01-03T11:00 01-10T11:00 01-17T11:00");
    assert_eq!(times("0 12 L * *", "01-01"), "01-31T11:00 02-28T11:00 03-31T10:00");
    assert_eq!(times("0 12 29 feb *", "01-01"), "02-29T11:00 02-29T11:00 02-29T11:00");
}

#[test]
fn a_schedule_can_be_written_in_several_ways() {
    let read = |text: &str| toml(&format!("{CHILD}{text}")).unwrap();
    let spec =
        read("mailbox = { schedule = [{ cron = '@daily', zone = 'UTC', missed = 'once', missed_after = '1m' }] }");
    assert_eq!(spec.policies.schedules.len(), 1);
    assert_eq!(spec, read("mailbox.schedule = { cron = '@daily' }"));
    assert_eq!(spec, read("[[children.mailbox.schedule]]\ncron = '@daily'"));
    assert_eq!(read("mailbox.schedule = []"), read("mailbox = {}"));
}

#[test]
fn a_wrong_schedule_is_refused_with_the_reason() {
    let large = format!("{{ cron = '@daily', payload = '{}' }}", "x".repeat(16_385));
    for (schedules, expected) in [
        ("{ cron = '0 3 * *' }", "not a cron expression"),
        ("{ cron = '61 3 * * *' }", "not a cron expression"),
        ("{ cron = '*/0 é * * *' }", "not a cron expression"),
        ("{ cron = '@reboot' }", "not a cron expression"),
        ("{ cron = '0 3 30 2 *' }", "never matches"),
        ("{ cron = '@daily', zone = 'Berlin' }", "unknown time zone"),
        ("{ cron = '@daily', missed_after = '0s' }", "out of range"),
        ("{ cron = '@daily', unique = true }", "needs a key"),
        ("{ cron = '@daily', key = '' }", "key is empty"),
        ("{ payload = 'x' }", "without cron"),
        ("'0 3 * * *'", "expected a table"),
        (&large, "at most 16384"),
        (&"{ cron = '@daily' },".repeat(1_001), "at most 1000 schedules"),
    ] {
        let mistake = only_mistake(&format!("{CHILD}mailbox.schedule = [{schedules}]"));
        assert!(
            mistake.line == 5 && mistake.what.contains(expected),
            "{expected}: {}",
            mistake.what
        );
    }
    assert!(
        only_mistake(&format!("{CHILD}schedule = []"))
            .what
            .contains("key of a mailbox")
    );
}
