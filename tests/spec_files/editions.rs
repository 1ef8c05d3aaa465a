//! An edition changes only the defaults of keys that can be written out.

use pando_protocol::spec_file::to_toml;

use super::{CHILD, only_mistake, toml};

#[test]
fn edition_2_means_the_same_as_its_defaults_and_so_does_the_printed_spec() {
    for (short, long) in [
        ("", ""),
        ("job = true", "job = true"),
        (
            "mailbox = {}",
            "mailbox = { max_attempts = 100, retry_delay = '1s', max_crashes = 3, max_node_losses = 5 }",
        ),
        (
            "mailbox = { max_attempts = 3, retry_delay = '0s', max_crashes = 'unlimited', max_node_losses = 2 }",
            "mailbox = {}",
        ),
        (
            "job = true\nretries = 5",
            "job = true\nretries = 5\nbackoff = { base = '10s', cap = '5m', jitter = 20 }",
        ),
        (
            "job = true\nretries = 5\nbackoff.cap = '2s'",
            "job = true\nretries = 5\nbackoff = { base = '2s', cap = '2s', jitter = 20 }",
        ),
        (
            "job = true\nretries = 5\nbackoff.base = '1h'",
            "job = true\nretries = 5\nbackoff = { base = '1h', jitter = 20 }",
        ),
    ] {
        let spec = toml(&format!("edition = 2\n{CHILD}{short}")).unwrap();
        assert_eq!(spec, toml(&format!("{CHILD}{long}")).unwrap());
        assert_eq!(spec, toml(&format!("edition = '2'\n{CHILD}{short}")).unwrap());
        assert_eq!(spec, toml(&to_toml(&spec)).unwrap());
        assert_eq!(
            toml(&format!("edition = 1\n{CHILD}{short}")).unwrap(),
            toml(&format!("{CHILD}{short}")).unwrap()
        );
    }
}

#[test]
fn an_unknown_or_misplaced_edition_is_refused() {
    for value in ["0", "3", "2024", "'two'", "true"] {
        assert!(
            only_mistake(&format!("edition = {value}\n{CHILD}"))
                .what
                .contains("1 or 2")
        );
    }
    assert_eq!(only_mistake(&format!("{CHILD}edition = 2")).word, "edition");
}
