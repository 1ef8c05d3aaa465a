//! Tests that an edition changes only defaults, which a spec can also set explicitly.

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

/// Checks a spec of edition 3 against the same in edition 2. Each default stands between `<` and `>`.
fn assert_defaults(text: &str) {
    let pieces = || text.split(['<', '>']);
    let short: String = pieces().step_by(2).collect();
    let long: String = pieces().collect();
    let spec = toml(&format!("edition = 3\nname = 't'\n{short}")).unwrap();
    assert_eq!(
        spec,
        toml(&format!("edition = 2\nname = 't'\n{long}")).unwrap(),
        "{text}"
    );
    assert_eq!(spec, toml(&to_toml(&spec)).unwrap());
}

#[test]
fn edition_3_means_the_same_as_its_defaults() {
    let root = "<recover = { base = '5s', cap = '1m' }\nwhen_spent = 'hold'>";
    let child = "[[children]]\nid = 'a'\ncommand = ['a']";
    for keys in [
        "",
        "count = 2\n<update = {}>",
        "count = 'every_node'\n<update = {}>",
        "count = 'every_node'\ncron = '@daily'",
        "count = 2\nupdate = false",
        "count = 2\nready = { notify = true, within = '10m' }\n<update.within = '610s'>",
        "max_children = 9",
        "place.stay = true\n<on_disconnect = 'keep'>",
        "place.stay = true\non_disconnect = 'stop'",
        "place.stay = true\nmailbox = {}\n<ready.within = '2m'>",
        "ready = { notify = true<, within = '2m'> }",
        "ready = { exec = ['a'], within = '10s' }",
        "recover = 'never'",
    ] {
        assert_defaults(&format!("{root}\n{child}\n{keys}"));
    }
    let supervisor = "[[children]]\nid = 's'";
    let below = "[[children.children]]\nid = 'a'\ncommand = ['a']";
    for text in [
        format!("{root}\nupdate.at_once = 2\n{child}\ncount = 2"),
        format!("{root}\nupdate.at_once = 2\n{child}\ncount = 2\nupdate = false"),
        format!("{root}\nupdate = false\n{child}\ncount = 2"),
        format!("{root}\ncolocate = true\n{child}\nplace.stay = true"),
        format!("{root}\n{supervisor}\n{below}\n<when_spent = 'escalate'>"),
        format!("{root}\n{supervisor}\nwhen_spent = 'hold'\n{below}"),
        format!("<recover = {{}}>\nwhen_spent = 'hold'\n{supervisor}\n{below}"),
        format!("<recover = {{}}>\nstrategy = 'one_for_all'\ncolocate = false\n{child}\nplace.stay = true"),
    ] {
        assert_defaults(&text);
    }
}

#[test]
fn turning_off_the_defaults_of_edition_3_gives_a_spec_that_older_clusters_accept() {
    let old = format!("when_spent = 'hold'\n{CHILD}count = 2");
    assert_eq!(
        toml(&format!("edition = 3\nrecover = 'never'\n{old}\nupdate = false")).unwrap(),
        toml(&old).unwrap()
    );
}

#[test]
fn a_wrong_or_useless_recover_is_reported() {
    for (value, text) in [
        ("'5s'", "a table such as"),
        ("{ base = '0s' }", "out of range"),
        ("{ cap = '48h' }", "out of range"),
        ("{ base = '9s', cap = '1s' }", "raise cap or lower base"),
    ] {
        let mistake = only_mistake(&format!("recover = {value}\n{CHILD}"));
        assert!(format!("{mistake:?}").contains(text), "{mistake:?}");
    }
    for value in ["{ base = '1h' }", "{ cap = '1s' }", "true", "false"] {
        assert_eq!(toml(&format!("recover = {value}\n{CHILD}")).unwrap().warnings(), []);
    }
    assert_eq!(
        toml(&format!("{CHILD}recover = {{}}")).unwrap().warnings()[0].key,
        "recover"
    );
    let worker = toml(&format!("{CHILD}recover = {{}}\nmailbox = {{}}")).unwrap();
    assert!(worker.warnings().iter().all(|warning| warning.key != "recover"));
}

#[test]
fn edition_4_means_the_same_as_its_defaults_and_so_does_the_printed_spec() {
    let awaited = "job = true\n[[children]]\nid = 'b'\ncommand = ['b']\nafter = 'a'";
    let tree = |edition: u8, root: &str, keys: &str| {
        toml(&format!(
            "edition = {edition}\nname = 't'\n{root}\n[[children]]\nid = 'a'\ncommand = ['a']\n{keys}"
        ))
        .unwrap()
    };
    for (short, long) in [
        ("", ""),
        ("job = true", "job = true"),
        (awaited, &format!("retries = 'unlimited'\n{awaited}")),
        (&format!("retries = 0\n{awaited}"), awaited),
        (
            &format!("backoff.cap = '2s'\n{awaited}"),
            &format!("backoff.cap = '2s'\nretries = 'unlimited'\n{awaited}"),
        ),
        (
            &format!("cron = '@daily'\n{awaited}"),
            &format!("cron = '@daily'\n{awaited}"),
        ),
        ("count = 2", "count = 2\nupdate.resume = true"),
        ("update.otherwise = 'halt'", "update = {}"),
        (
            "update.otherwise = 'revert'",
            "update = { otherwise = 'revert', resume = true }",
        ),
        (
            "recover.base = '1m'",
            "recover = { base = '1m', cap = '1m', one_start = true }",
        ),
        (
            "recover.cap = '500ms'",
            "recover = { base = '500ms', cap = '500ms', one_start = true }",
        ),
        ("recover.one_start = false", "recover = { base = '1s', cap = '10s' }"),
        ("ready.http = ':80/'", "ready = { http = ':80/', every = '10s' }"),
        (
            "ready = { http = ':80/', failures = 1 }",
            "ready = { http = ':80/', every = '10s', failures = 1 }",
        ),
        ("ready = { http = ':80/', every = 'never' }", "ready.http = ':80/'"),
        ("ready.tcp = 80", "ready.tcp = 80"),
    ] {
        let spec = tree(4, "", short);
        assert_eq!(
            spec,
            tree(
                3,
                "confine = 'if_possible'\nrecover = { base = '1s', cap = '10s', one_start = true }",
                long
            ),
            "{short}"
        );
        assert_eq!(spec, toml(&to_toml(&spec)).unwrap(), "{short}");
    }
}

#[test]
fn a_cron_job_cannot_retry_forever() {
    let mistake = only_mistake(&format!("{CHILD}cron = '@daily'\nretries = 'unlimited'"));
    assert!(mistake.what.contains("cannot retry forever"), "{mistake:?}");
}

#[test]
fn an_unknown_or_misplaced_edition_is_refused() {
    for value in ["0", "5", "2024", "'two'", "true"] {
        assert!(
            only_mistake(&format!("edition = {value}\n{CHILD}"))
                .what
                .contains("1, 2, 3 or 4")
        );
    }
    assert_eq!(only_mistake(&format!("{CHILD}edition = 2")).word, "edition");
}

#[test]
fn confine_comes_from_the_child_then_its_supervisors_then_the_edition_and_skips_containers() {
    use pando_protocol::spec::Confine::{Always, IfPossible, Never};
    use pando_protocol::spec::{TreeSpec, Work};

    let image = format!("image = {{ sha256 = '{}' }}", "ab".repeat(32));
    let text = |root: &str, child: &str| {
        format!("name = 't'\n{root}\n[[children]]\nid = 's'\n[[children.children]]\nid = 'a'\ncommand = ['x']\n{child}")
    };
    let confine = |spec: &TreeSpec| match &spec.children()[1].1.work {
        Work::Process(process) => process.confine,
        other => panic!("{other:?}"),
    };
    for (root, child, expected) in [
        ("edition = 3", "", Never),
        ("edition = 4", "", IfPossible),
        ("edition = 4", "confine = false", Never),
        ("edition = 4\nconfine = false", "", Never),
        ("confine = true", "", Always),
        ("confine = true", "confine = 'if_possible'", IfPossible),
        ("variables.strict = true", "confine = '${var.strict}'", Always),
        ("edition = 4\nconfine = true", &image, Never),
        (&format!("edition = 4\n{image}"), "image = false", IfPossible),
        ("", "env.confine = true", Never),
    ] {
        let spec = toml(&text(root, child)).unwrap();
        assert_eq!(confine(&spec), expected, "{root} {child}");
        assert_eq!(toml(&to_toml(&spec)).unwrap(), spec);
    }
    for (child, why) in [
        ("confine = 'if-possible'", "if_possible"),
        ("confine = 'true'", "expected true, false or"),
        ("confine = 1", "expected true, false or"),
        (&format!("confine = true\n{image}"), "needs no confinement"),
    ] {
        let refusal = toml(&text("", child)).unwrap_err().to_string();
        assert!(refusal.contains(why), "{refusal}");
    }
}
