//! What a supervisor passes on to its children.

use pando_protocol::spec_file::to_toml;

use super::{CHILD, only_mistake, toml};

#[test]
fn the_nearest_zone_wins() {
    let job = |id: &str, keys: &str| format!("{{ id = '{id}', command = ['x'], cron = '@daily'{keys} }}");
    let (a, b, c) = (
        job("a", ""),
        job("b", ", zone = 'UTC'"),
        job("c", ", count = 'every_node'"),
    );
    let text = format!(
        "name = 't'\nchildren = [{{ id = 'a', children = [{a}, {b}], zone = 'Asia/Tokyo' }}, {c}]\nzone = 'Europe/Berlin'"
    );
    let spec = toml(&text).unwrap();
    let zones = std::collections::BTreeMap::from_iter(spec.cron_jobs().map(|(path, cron)| (path, &*cron.zone)));
    assert_eq!(
        Vec::from_iter(zones.into_values()),
        ["Asia/Tokyo", "UTC", "Europe/Berlin"]
    );
    assert_eq!(toml(&to_toml(&spec)).unwrap(), spec);
    assert_eq!(
        only_mistake(&format!("zone = 'Europe/Berlim'\n{CHILD}cron = '@daily'")).line,
        1
    );
}

#[test]
fn an_env_whose_copies_do_not_fit_into_a_request_is_refused() {
    let text = |variables: usize, children: usize| {
        let env = (0..variables).map(|index| format!("env.V{index} = '{}'\n", "x".repeat(100)));
        let children = (0..children).map(|index| format!("[[children]]\nid = 'c{index}'\ncommand = ['x']\n"));
        format!("name = 't'\n{}", env.chain(children).collect::<String>())
    };
    assert!(toml(&text(150, 100)).is_ok());
    for (variables, children) in [(150, 300), (550, 9_000)] {
        assert!(
            only_mistake(&text(variables, children))
                .what
                .contains("its own copy of the env")
        );
    }
}
