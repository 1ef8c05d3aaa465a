//! Tests each documented limit of a spec: the last value that is allowed, and the first that is not.

use pando_spec_file::MAX_FILE;

use super::{CHILD, read_spec, toml};

#[test]
fn each_key_works_at_its_limit_and_is_refused_beyond_it() {
    let (name, longer_name) = ("x".repeat(63), "x".repeat(64));
    let limits = [
        ("backoff = { base = '@' }", "10ms", "9ms"),
        ("backoff = { cap = '@' }", "24h", "86401s"),
        ("backoff = { factor = @ }", "100", "101"),
        ("backoff = { factor = @ }", "1", "0"),
        ("backoff = { jitter = @ }", "90", "91"),
        ("intensity = { max_restarts = @, within = '24h' }", "1000", "1001"),
        ("shutdown = '@'", "8760h", "8761h"),
        ("stop_signal = @", "64", "65"),
        ("slots = @", "1", "0"),
        ("count = @", "9998", "9999"),
        ("ready = { exec = ['x'], interval = '@' }", "10ms", "9ms"),
        ("mailbox = { max_attempts = @ }", "1000", "1001"),
        ("mailbox = { prefetch = @ }", "10000", "10001"),
        ("mailbox = { max_messages = @ }", "10000000", "10000001"),
        ("mailbox = { max_bytes = '@' }", "1024GiB", "1099511627777B"),
        ("mailbox = { max_crashes = @ }", "1000", "1001"),
        ("mailbox = { finish_within = '@' }", "8760h", "8761h"),
        ("mailbox = { keep_results = '@' }", "8760h", "8761h"),
        ("[[children]]\ncommand = ['x']\nid = '@'", &name, &longer_name),
        ("env = { A = '@' }", &"x".repeat(65_500), &"x".repeat(65_536)),
    ];
    for (line, last, beyond) in limits {
        let with = |value| {
            toml(&format!(
                "intensity = 'unlimited'\n{CHILD}{}\n",
                line.replace('@', value)
            ))
        };
        assert_eq!(with(last).err().map(|error| error.to_string()), None, "{line}");
        assert!(with(beyond).is_err_and(|error| !error.mistakes().is_empty()), "{line}");
    }
}

#[test]
fn a_file_may_have_one_mebibyte() {
    let folder = tempfile::tempdir().unwrap();
    let of_size = |bytes: u64| {
        let file = folder.path().join("shop.toml");
        std::fs::write(&file, CHILD.to_owned() + &"#".repeat(bytes as usize - CHILD.len())).unwrap();
        read_spec(&file)
    };
    assert!(of_size(MAX_FILE).is_ok());
    assert!(of_size(MAX_FILE + 1).is_err());
}
