//! Tests the mailboxes that `on_dead_letter` may name.

use super::toml;

#[test]
fn notices_go_only_to_a_mailbox_that_the_worker_may_send_to() {
    for (target, keys, mistake) in [
        ("told", "", None),
        ("/t/jobs", "count = 2", None),
        ("tolt", "", Some("this tree has no mailbox /t/tolt")),
        ("/t/jobs/0", "count = 2", Some("this tree has no mailbox")),
        ("/u/told", "", Some("add sends_to = [\"/u/told\"]")),
        ("/u/told", "sends_to = '/u'", None),
        ("/u", "sends_to = '/u'", Some("/u is a tree")),
        ("told", "user = 'web'", Some("add sends_to = [\"/t/told\"]")),
        ("told", "user = 'web'\nsends_to = 'told'", None),
    ] {
        let read = toml(&format!(
            "name = 't'\n[[children]]\nid = 'told'\ncommand = ['x']\nmailbox = {{}}\n\
             [[children]]\nid = 'jobs'\ncommand = ['x']\nmailbox.on_dead_letter = '{target}'\n{keys}\n"
        ));
        let said = read.err().map(|error| error.to_string());
        assert_eq!(said.is_some(), mistake.is_some(), "{target}: {said:?}");
        assert!(
            said.unwrap_or_default().contains(mistake.unwrap_or_default()),
            "{target}"
        );
    }
}
