//! Tests the spec keys `update`, `after` and `when_spent`.

use std::time::Duration;

use pando_protocol::spec::{Otherwise, TreePolicies, UpdatePolicy, WhenSpent};

use super::{CHILD, toml};

const DATABASE: &str = "[[children]]\nid = 'postgres'\ncommand = ['postgres']\ncount = 2";

#[test]
fn policies_are_kept_under_the_path_of_their_member() {
    let keys = "update = { at_once = 2, healthy_for = '0s', within = '1m', otherwise = 'revert' }\nafter = ['postgres', 'a/b', '/c/']";
    let spec = toml(&format!("recover = 'never'\n{CHILD}{keys}\n{DATABASE}\nupdate = false")).unwrap();
    let path = |text: &str| text.parse().unwrap();
    let policy = UpdatePolicy {
        at_once: 2,
        healthy_for: Duration::ZERO,
        within: Duration::from_secs(60),
        otherwise: Otherwise::Revert,
        resume: true,
        extra: 0,
    };
    let expected = TreePolicies {
        update: [(path("/shop/web"), policy)].into(),
        after: [(path("/shop/web"), ["/shop/postgres", "/a/b", "/c"].map(path).into())].into(),
        when_spent: [(path("/shop"), WhenSpent::Hold)].into(),
        ..spec.policies.clone()
    };
    assert_eq!(spec.policies, expected);
}

#[test]
fn a_bad_policy_is_refused_at_its_line_with_advice() {
    let many = format!("after = {:?}", (0..17).map(|n| format!("/t{n}")).collect::<Vec<_>>());
    for (root, key, advice) in [
        ("", "update = 1", "{} for the defaults"),
        ("", "update = { at_once = 0 }", "from 1"),
        ("", "update = { healthy_for = '10m' }", "raise within"),
        ("", "update = { otherwise = 'rever' }", "did you mean \"revert\""),
        ("", "when_spent = 'held'", "did you mean \"hold\""),
        ("", "after = ['postgress']", "did you mean /shop/postgres?"),
        ("", "after = ['/shop/postgres/0']", "name the pool"),
        ("", "after = [1]", "a path such as"),
        ("", &many, "at most 16"),
        ("", "after = ['web']", "/shop/web → /shop/web"),
        ("", "after = ['/shop']", "/shop/web → /shop → /shop/web"),
        (
            "strategy = 'rest_for_one'",
            "after = ['postgres']",
            "/shop/web → /shop/postgres → /shop/web",
        ),
        ("strategy = 'one_for_all'", "when_spent = 'hold'", "restart together"),
    ] {
        let error = toml(&format!("{root}\n{CHILD}{key}\n{DATABASE}")).expect_err(key);
        assert!(
            matches!(error.mistakes(), [one] if one.line == 6) && error.to_string().contains(advice),
            "{key}: {error}"
        );
    }
}

#[test]
fn a_very_long_cycle_is_refused_in_a_few_words() {
    let child = |n: usize| {
        format!(
            "[[children]]\nid = 'c{n}'\ncommand = ['x']\nafter = 'c{}'\n",
            (n + 1) % 5_000
        )
    };
    let error = toml(&format!("name = 't'\n{}", (0..5_000).map(child).collect::<String>()))
        .unwrap_err()
        .to_string();
    assert!(error.contains("a cycle") && error.len() < 1_000, "{error}");
}
