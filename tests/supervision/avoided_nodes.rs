//! Tests that placement avoids nodes that have failed recently, and that a node can give a run back.

use std::time::Duration;

use pando_protocol::cause::ExitHow;
use pando_protocol::deploy::MoveGoal;
use pando_protocol::message::Change;
use pando_protocol::spec::Restart;
use pando_rules_harness::rules::specs::{path, permanent, tree, with_restart, written};
use pando_rules_harness::rules::world::World;
use pando_supervision::placement::balance;
use pando_supervision::{Command, NumberFloor, RULES, report};

const SECOND: Duration = Duration::from_secs(1);
const A: &str = "/t/a";

fn avoided(world: &World) -> Vec<(String, u64)> {
    let nodes = report::avoided_nodes(&world.sim.cluster);
    nodes
        .into_iter()
        .map(|one| (one.node.to_string(), one.avoided_for_ms / 1_000))
        .collect()
}

fn pass(world: &mut World, seconds: u32) {
    world.advance(SECOND * seconds);
    world.command(Command::Tick);
}

fn flap(world: &mut World, name: &str) {
    world.lose(name);
    world.rejoin(name);
}

fn report_disk(world: &mut World, name: &str) {
    world.command(Command::Penalize {
        node: name.parse().unwrap(),
        why: "its disk is slow".into(),
        filler: None,
    });
}

/// The node of a child that has not started gives it back. Returns that node.
fn give_back(world: &mut World, text: &str) -> String {
    let run = world.run(text).unwrap().clone();
    world.sim.act(&run.node).unwrap();
    world.sim.runners.get_mut(&run.node).unwrap().give_back(run.incarnation);
    while world.sim.deliver_one(&run.node).unwrap() {}
    run.node.to_string()
}

/// The story for the recorded logs.
pub fn story() -> Vec<(pando_supervision::Stamp, Command)> {
    let mut world = World::at_first_version();
    world.command(Command::RaiseRules(RULES));
    ["n1", "n2", "n3", "n4"]
        .iter()
        .for_each(|name| world.join(name, 100, &[]));
    flap(&mut world, "n1");
    report_disk(&mut world, "n2");
    world
        .change(Change::Apply(tree("t", |_| {}, vec![permanent("a")])))
        .unwrap();
    assert_eq!(give_back(&mut world, A), "n3");
    world.settle();
    assert_eq!(world.node_of(A).unwrap(), "n4");
    world.command(Command::SkipNumbers(NumberFloor {
        incarnation: 1_000,
        message: 5_000,
    }));
    world.restart(A);
    assert_eq!(world.run(A).unwrap().incarnation.0, 1_000);
    world.sim.log
}

#[test]
fn placement_avoids_a_node_that_was_lost_has_a_slow_disk_or_has_returned_an_assigned_run() {
    story();
}

#[test]
fn a_child_leaves_the_node_that_gave_it_back_although_all_nodes_are_avoided() {
    let mut world = World::new(&["n1", "n2"]);
    flap(&mut world, "n1");
    flap(&mut world, "n2");
    pass(&mut world, 10);
    world
        .change(Change::Apply(tree("t", |_| {}, vec![permanent("a")])))
        .unwrap();
    assert_eq!(give_back(&mut world, A), "n1");
    world.settle();
    assert_eq!(world.node_of(A).unwrap(), "n2");
}

#[test]
fn a_node_is_avoided_from_its_return_and_for_longer_if_it_is_lost_again() {
    let mut world = World::new(&["n1", "n2"]);
    world.lose("n1");
    pass(&mut world, 600);
    world.rejoin("n1");
    assert_eq!(avoided(&world), [("n1".into(), 60)]);
    for expected in [120, 120, 180] {
        pass(&mut world, 13);
        flap(&mut world, "n1");
        assert_eq!(avoided(&world), [("n1".into(), expected)]);
    }
    pass(&mut world, 180);
    world.apply(&tree("t", |_| {}, vec![permanent("a")]));
    assert_eq!((avoided(&world), world.node_of(A).unwrap()), (vec![], "n1".into()));
}

#[test]
fn placement_prefers_a_healthy_node_to_a_preferred_label_and_uses_an_avoided_node_as_a_last_resort() {
    let mut world = World::default();
    world.join("n1", 10, &["disk=ssd"]);
    world.join("n2", 1, &[]);
    report_disk(&mut world, "n1");
    world.apply(&written(
        "name = 't'",
        &[("a", "place.prefer = ['disk=ssd']"), ("b", "")],
    ));
    assert_eq!([A, "/t/b"].map(|child| world.node_of(child).unwrap()), ["n2", "n1"]);
}

#[test]
fn a_rebalance_uses_a_node_that_has_returned_only_after_an_undrain() {
    let mut world = World::new(&["n1", "n2"]);
    world.apply(&written("name = 't'", &[("a", "count = 4")]));
    flap(&mut world, "n1");
    world.settle();
    let moves = |world: &World| balance::moves(&world.sim.cluster, &MoveGoal::Rebalance(None)).len();
    assert_eq!(moves(&world), 0);
    world.change(Change::Undrain("n1".parse().unwrap())).unwrap();
    assert_eq!((moves(&world), avoided(&world)), (2, vec![]));
}

#[test]
fn a_failed_start_counts_against_a_node_only_once_the_child_has_started_elsewhere() {
    let mut world = World::new(&["n1", "n2"]);
    world
        .change(Change::Apply(tree("t", |_| {}, vec![permanent("a")])))
        .unwrap();
    world.exit(A, ExitHow::StartFailed("no such program".into()), Some(""));
    assert_eq!(avoided(&world), []);
    world.settle();
    assert_eq!(avoided(&world), [("n1".into(), 60)]);
}

#[test]
fn a_run_that_is_given_back_costs_nothing_and_still_runs_if_it_is_temporary_or_a_job() {
    let job = written("name = 't'", &[("a", "job = true")]);
    for spec in [tree("t", |_| {}, vec![with_restart("a", Restart::Temporary)]), job] {
        let mut world = World::new(&["n1"]);
        let (node, known) = world.sim.cluster.nodes.get_min().cloned().unwrap();
        world.command(Command::NodeKnows {
            node,
            session: known.current.unwrap(),
            enforces: None,
            rules: RULES,
        });
        world.change(Change::Apply(spec)).unwrap();
        (0..20).for_each(|_| _ = give_back(&mut world, A));
        world.settle();
        assert!(world.run(A).is_some() && world.charged("/t") == 0);
        assert!(
            world
                .last(A)
                .cause
                .message
                .contains("given back by its node before it started")
        );
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow; runs with --profile optimized")]
fn each_repeated_loss_of_a_node_halves_the_number_of_children_that_restart_on_it_at_once() {
    let mut world = World::new(&["n1"]);
    world.apply(&written("name = 't'", &[("a", "count = 60")]));
    for at_once in [50, 25, 12, 6, 6] {
        flap(&mut world, "n1");
        world.settle();
        let workers = (0..60).map(|index| path(&format!("{A}/{index}")));
        assert_eq!(
            workers.filter(|worker| world.sim.cluster.run(worker).is_some()).count(),
            at_once
        );
        pass(&mut world, 20);
        world.settle();
    }
}

#[test]
fn colocated_siblings_follow_a_child_that_is_given_back() {
    for strategy in ["one_for_one", "one_for_all", "rest_for_one"] {
        for given_back in [A, "/t/b"] {
            let mut world = World::new(&["n1", "n2"]);
            let head = format!("name = 't'\ncolocate = true\nstrategy = '{strategy}'");
            world.apply(&written(&head, &[("a", ""), ("b", "")]));
            world.change(Change::Restart(path(given_back))).unwrap();
            await_next_run(&mut world, given_back);
            assert_eq!(give_back(&mut world, given_back), "n1");
            world.settle();
            assert_eq!(
                [A, "/t/b"].map(|child| world.node_of(child).unwrap()),
                ["n2", "n2"],
                "{strategy} {given_back}"
            );
            assert_eq!(world.charged("/t"), 0);
        }
    }
}

#[test]
fn a_group_leaves_the_node_that_gives_its_first_member_back() {
    let mut world = World::new(&["n1", "n2"]);
    world
        .change(Change::Apply(written(
            "name = 't'\nstrategy = 'one_for_all'",
            &[("a", ""), ("b", "")],
        )))
        .unwrap();
    assert_eq!(give_back(&mut world, A), "n1");
    world.settle();
    assert_eq!([A, "/t/b"].map(|child| world.node_of(child).unwrap()), ["n2", "n2"]);
}

/// Another story for the recorded logs.
pub fn story_of_an_idle_group() -> Vec<(pando_supervision::Stamp, Command)> {
    let mut world = World::under(RULES, &["n1", "n2"]);
    report_disk(&mut world, "n1");
    report_disk(&mut world, "n2");
    let group = written("name = 't'\nstrategy = 'one_for_all'", &[("a", ""), ("b", "")]);
    world.change(Change::Apply(group)).unwrap();
    assert_eq!(give_back(&mut world, A), "n1");
    world.settle();
    assert_eq!([A, "/t/b"].map(|child| world.node_of(child).unwrap()), ["n2", "n2"]);
    world.sim.log
}

#[test]
fn a_group_of_which_nothing_runs_leaves_the_node_that_gives_it_back_although_all_nodes_are_avoided() {
    story_of_an_idle_group();
}

/// Lets n1 work until the child has a new run that has not started.
fn await_next_run(world: &mut World, text: &str) {
    let node = "n1".parse().unwrap();
    let old = world.run(text).unwrap().incarnation;
    while world.run(text).is_none_or(|run| run.incarnation == old) {
        if !world.sim.deliver_one(&node).unwrap() {
            world.sim.act(&node).unwrap();
            world.sim.start_due(&node).unwrap();
            world.sim.finish_starts_and_stops(&node);
            assert!(!world.sim.runners[&node].outbox.is_empty(), "{text} gets no new run");
        }
    }
}

#[test]
fn colocated_siblings_keep_running_if_no_healthy_node_can_take_them() {
    let mut world = World::new(&["n1", "n2"]);
    world.apply(&written("name = 't'\ncolocate = true", &[("a", ""), ("b", "")]));
    report_disk(&mut world, "n2");
    let sibling = world.run("/t/b").unwrap().incarnation;
    world.change(Change::Restart(path(A))).unwrap();
    await_next_run(&mut world, A);
    give_back(&mut world, A);
    world.settle();
    assert_eq!(world.node_of(A).unwrap(), "n1");
    assert_eq!(world.run("/t/b").unwrap().incarnation, sibling);
}

#[test]
fn a_child_that_has_filled_a_disk_stays_on_that_node_until_it_is_lost_while_its_sibling_moves() {
    let mut world = World::new(&["n1"]);
    world.apply(&tree("t", |_| {}, vec![permanent("a"), permanent("b")]));
    world.join("n2", 100, &[]);
    world.command(Command::Penalize {
        node: "n1".parse().unwrap(),
        why: "full".into(),
        filler: Some(path(A)),
    });
    world.crash_times(A, 1);
    world.restart("/t");
    assert_eq!([A, "/t/b"].map(|child| world.node_of(child).unwrap()), ["n1", "n2"]);
    world.lose("n1");
    world.advance_to_run(A);
    assert_eq!(world.node_of(A).unwrap(), "n2");
}
