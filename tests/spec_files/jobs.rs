//! Tests the spec keys `cron` and `job`.

use std::time::Duration;

use pando_protocol::spec::{Missed, Restart, Work};

use super::Warnings;
use super::{CHILD, only_mistake, toml};

#[test]
fn a_job_has_no_time_limit_and_no_retries_unless_its_keys_say_so() {
    let read = |keys: &str| {
        let child = toml(&format!("{CHILD}{keys}")).unwrap().root.children.remove(0);
        let Work::Process(process) = child.work else {
            panic!("no process")
        };
        process
            .job
            .clone()
            .inspect(|_| assert_eq!(child.restart, Restart::Temporary))
    };
    assert_eq!((read("job = true"), read("job = false")), (Some(Box::default()), None));
    assert_eq!(
        read("cron = '@daily'"),
        read("cron = '@daily'\njob = true\nzone = 'UTC'\nretries = 0")
    );
    let job = read("cron = '0 3 * * *'\nzone = 'Europe/Berlin'\ntimeout = '6h'\nretries = 2\nmissed = 'skip'").unwrap();
    let times = job.schedule.unwrap();
    assert_eq!((job.timeout, job.retries), (Some(Duration::from_secs(6 * 3_600)), 2));
    assert_eq!(
        (&*times.cron, &*times.zone, times.missed),
        ("0 3 * * *", "Europe/Berlin", Missed::Skip)
    );
}

#[test]
fn a_key_that_contradicts_a_job_is_refused_at_its_line() {
    for (key, expected) in [
        ("count = 2", "a single process"),
        ("max_children = 2", "spawned children"),
        ("mailbox = {}", "use mailbox.schedule"),
        ("ready = { notify = true }", "when it has succeeded"),
        ("service = { port = 80 }\nport = 8080", "nothing listens"),
        ("restart = 'permanent'", "set retries"),
        ("intensity = 'unlimited'", "no restart budget"),
        ("on_exit = [{ code = 1, do = 'escalate' }]", "only succeeds or fails"),
        ("on_disconnect = 'continue'", "\"stop\" or \"keep\""),
        ("on_disconnect = { stop_after = '30s' }", "\"stop\" or \"keep\""),
        ("timeout = '0s'", "no run could finish"),
        ("retries = -1", "from 0 to 1000"),
    ] {
        for job in ["cron = '@daily'", "job = true"] {
            let mistake = only_mistake(&format!("{CHILD}{job}\n{key}"));
            assert!(
                mistake.line == 6 && mistake.what.contains(expected),
                "{key}: {mistake:?}"
            );
        }
    }
}

#[test]
fn a_wrong_or_incomplete_job_is_refused_with_the_reason() {
    for (keys, line, expected) in [
        ("cron = '0 3 * *'", 5, "not a cron expression"),
        ("cron = ''", 5, "not a cron expression"),
        ("cron = 3", 5, "expected a text"),
        ("cron = '0 3 30 2 *'", 5, "never matches"),
        ("cron = '@daily'\nzone = 'Berlin'", 6, "unknown time zone"),
        ("cron = '@daily'\nmissed_after = '0s'", 6, "out of range"),
        ("cron = '@daily'\njob = false", 6, "always a job"),
        ("job = true\nzone = 'UTC'", 6, "nothing without cron"),
        ("timeout = '1h'", 5, "only a job has timeout"),
        ("job = 'yes'\nretries = 1", 5, "true or false"),
        ("place = { timeout = '1s' }", 5, "unknown key"),
        ("cron = '@daily'\n[children.place]\ntimeout = '1s'", 7, "move it above"),
    ] {
        let mistake = only_mistake(&format!("{CHILD}{keys}"));
        assert!(
            mistake.line == line && mistake.what.contains(expected),
            "{keys}: {mistake:?}"
        );
    }
    assert!(
        only_mistake(&format!("strategy = 'rest_for_one'\n{CHILD}job = true"))
            .what
            .contains("the key after")
    );
    let significant = format!("auto_shutdown = 'any_significant'\n{CHILD}significant = true\n");
    assert!(
        only_mistake(&format!("{significant}cron = '@daily'"))
            .what
            .contains("never ends")
    );
    toml(&format!("{significant}job = true")).unwrap();
    let many: String = (0..1_001)
        .map(|id| format!("[[children]]\nid = '{id}'\ncommand = ['x']\ncron = '@daily'\n"))
        .collect();
    assert!(
        only_mistake(&format!("{CHILD}{many}"))
            .what
            .contains("at most 1000 cron jobs")
    );
}

#[test]
fn the_schedule_of_a_mailbox_warns_about_the_default_handling_timeout() {
    let warnings = |keys: &str| toml(&format!("{CHILD}{keys}")).unwrap().warnings();
    let schedule = "mailbox.schedule = { cron = '@daily' }\n";
    for pool in ["", "count = 2"] {
        assert!(
            warnings(&format!("{schedule}{pool}"))[0]
                .what
                .contains("default handling_timeout of 30s")
        );
    }
    assert_eq!(
        [
            warnings(&format!("{schedule}mailbox.handling_timeout = '6h'")),
            warnings("mailbox = {}")
        ],
        [[], []]
    );
}
