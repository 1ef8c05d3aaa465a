//! Tests the placement of children with the same fixed port.

use pando_protocol::deploy::{Move, MoveGoal, PlannedChange};
use pando_protocol::message::Change;
use pando_rules_harness::rules::specs::{ms, path, written};
use pando_rules_harness::rules::world::World;
use pando_supervision::placement::balance;
use pando_supervision::{Command, RULES, Stamp, report};

const PORT: &str = "port = 80";

/// `/other/a` has port 80 on n1, and n2 is the fuller node.
fn taken_on_n1(rules: u32) -> World {
    let mut world = World::under(rules, &["n1", "n2"]);
    world.apply(&written(
        "name = 'other'",
        &[("a", PORT), ("load", "count = 4\nplace.node = 'n2'")],
    ));
    world
}

fn drain(world: &mut World, node: &str) {
    world.change(Change::Drain(node.parse().unwrap())).unwrap();
    world.advance(ms(1_000));
}

/// For each shared port, whether the specs ask for that.
fn shared(world: &World) -> Vec<bool> {
    report::shared_ports(&world.sim.cluster)
        .iter()
        .map(|one| one.is_intended)
        .collect()
}

fn explained(world: &World, at: &str) -> String {
    report::explain(&world.sim.cluster, &path(at)).unwrap().now
}

pub fn story() -> Vec<(Stamp, Command)> {
    let mut world = taken_on_n1(RULES);
    world.apply(&written("name = 't'", &[("b", PORT)]));
    drain(&mut world, "n2");
    world.crash("/t/b", 1);
    world.advance_to_run("/t/b");
    assert_eq!(world.node_of("/t/b").unwrap(), "n2");
    world.lose("n2");
    world.advance_to_run("/t/b");
    assert_eq!(shared(&world), [false]);
    assert!(explained(&world, "/t/b").contains("it shares port 80 on n1 with /other/a"));
    assert!(explained(&world, "/other").contains("/other/a shares port 80 on n1 with /t/b"));
    world.join("n3", 100, &[]);
    world.crash("/t/b", 1);
    world.advance_to_run("/t/b");
    assert_eq!(world.node_of("/t/b").unwrap(), "n3");
    assert!(shared(&world).is_empty());
    world.sim.log
}

#[test]
fn a_child_shares_a_port_only_while_it_has_no_other_node() {
    story();
}

#[test]
fn older_rules_ignore_the_port_but_report_it() {
    let mut world = taken_on_n1(8);
    world.apply(&written("name = 't'", &[("b", PORT)]));
    assert_eq!(shared(&world), [false]);
}

#[test]
fn placement_avoids_a_taken_port_and_a_drain_waits_for_it() {
    for (root, keys, child) in [
        ("", "ports = { http = 'auto', admin = 80 }", "/t/b"),
        ("", "count = 1\nport = 80\nsame_port = true", "/t/b/0"),
        ("", "count = 2\nport = 79", "/t/b/1"),
        ("strategy = 'one_for_all'", PORT, "/t/b"),
        ("colocate = true", PORT, "/t/b"),
    ] {
        let mut world = taken_on_n1(RULES);
        world.apply(&written(&format!("name = 't'\n{root}"), &[("first", ""), ("b", keys)]));
        let run = world.run(child).cloned().unwrap();
        assert_eq!(run.node.as_str(), "n2", "{root}{keys}");
        drain(&mut world, "n2");
        assert_eq!(world.run(child), Some(&run), "{root}{keys}");
        let waiting = world.row(child).waiting.unwrap();
        assert!(waiting.contains("n1 has /other/a on port 80"), "{waiting}");
        world.stop("/other/a");
        assert_eq!(world.node_of(child).unwrap(), "n1", "{root}{keys}");
    }
}

#[test]
fn a_worker_that_waits_for_its_port_does_not_hold_up_its_pool() {
    let mut world = taken_on_n1(RULES);
    world.apply(&written("name = 't'", &[("p", "count = 4\nport = 80")]));
    drain(&mut world, "n2");
    let nodes = [0, 1, 2, 3].map(|index| world.node_of(&format!("/t/p/{index}")).unwrap());
    assert_eq!(nodes, ["n2", "n1", "n1", "n1"]);
}

#[test]
fn a_rebalance_resolves_a_port_conflict_and_creates_no_new_one() {
    let mut world = World::under(RULES, &["n1"]);
    world.apply(&written("name = 't'", &[("a", PORT), ("b", PORT)]));
    for node in ["n2", "n3"] {
        world.join(node, 100, &[]);
        world.apply(&written(
            &format!("name = '{node}'"),
            &[("load", &format!("count = 4\nplace.node = '{node}'"))],
        ));
    }
    let plan = |world: &World| balance::moves(&world.sim.cluster, &MoveGoal::Rebalance(None));
    let [away] = plan(&world).try_into().unwrap();
    let back = Move {
        path: away.path.clone(),
        from: away.to.clone(),
        to: away.from.clone(),
    };
    for one in [away, back] {
        world.change(Change::Planned(PlannedChange::Move(vec![one]))).unwrap();
        world.settle();
        assert!(shared(&world).is_empty() && plan(&world).is_empty());
    }
}

#[test]
fn a_shared_port_counts_as_intended_only_if_all_its_children_are_pinned_or_colocated() {
    let pinned = "port = 80\nplace.node = 'n1'";
    for (root, first, second, expected) in [
        ("", pinned, pinned, vec![true]),
        ("colocate = true", PORT, PORT, vec![true]),
        ("", PORT, pinned, vec![]),
    ] {
        let mut world = World::under(RULES, &["n1", "n2"]);
        world.apply(&written(&format!("name = 't'\n{root}"), &[("a", first), ("b", second)]));
        assert!(world.is_ready("/t/a") && world.is_ready("/t/b"));
        assert_eq!(shared(&world), expected);
    }
}

#[test]
fn explain_still_names_a_port_conflict_after_the_child_has_spent_its_budget() {
    for when_spent in ["hold", "escalate"] {
        let mut world = World::under(RULES, &["n1"]);
        world.apply(&written(
            &format!("name = 't'\nwhen_spent = '{when_spent}'"),
            &[("a", PORT), ("b", PORT)],
        ));
        world.crash_times("/t/b", 6);
        world.settle();
        assert!(world.run("/t/b").is_none());
        assert!(explained(&world, "/t/b").contains("shares port 80 on n1 with /t/a"));
        world.stop("/t/b");
        assert!(shared(&world).is_empty());
    }
}
