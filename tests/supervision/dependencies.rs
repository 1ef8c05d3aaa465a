//! Tests dependencies between members, which the key `after` declares.

use pando_protocol::cause::ExitHow;
use pando_protocol::message::Change;
use pando_protocol::view::State;
use pando_rules_harness::rules::specs::{ms, written};
use pando_rules_harness::rules::world::World;
use pando_supervision::{Command, EndProof};

/// A database, and twenty workers of another tree that need it.
fn twenty_clients() -> (World, Vec<String>) {
    let mut world = World::new(&["n1", "n2"]);
    world.apply(&written("name = 'db'", &[("pg", "")]));
    world.apply(&written("name = 't'", &[("w", "count = 20\nafter = ['/db/pg']")]));
    world.advance(ms(1_000));
    (world, (0..20).map(|index| format!("/t/w/{index}")).collect())
}

fn ready_after(world: &mut World, millis: u64) -> u32 {
    world.advance(ms(millis));
    world.row("/t").alive
}

#[test]
fn children_wait_for_a_dependency_without_a_charge_and_return_to_their_nodes_one_by_one() {
    let (mut world, workers) = twenty_clients();
    let nodes = |world: &World| workers.iter().map(|worker| world.node_of(worker)).collect::<Vec<_>>();
    let before = nodes(&world);
    world.stop("/db/pg");
    assert_eq!(ready_after(&mut world, 0), 20, "running children are left alone");
    workers.iter().for_each(|worker| world.crash(worker, 1));
    assert_eq!((ready_after(&mut world, 60_000), world.sim.next_time()), (0, None));
    assert_eq!(
        world.row("/t/w/7").waiting.unwrap(),
        "its dependency /db/pg is not ready"
    );
    assert!(workers.iter().all(|worker| !world.last(worker).charged));
    world.start("/db/pg");
    assert_eq!(
        [999, 1, 1_000, 800].map(|time| ready_after(&mut world, time)),
        [1, 2, 12, 20]
    );
    assert_eq!((nodes(&world), world.sim.next_time()), (before, None));
}

#[test]
fn if_children_crash_although_their_dependency_is_ready_only_one_at_a_time_starts_and_is_charged() {
    let (mut world, workers) = twenty_clients();
    workers.iter().for_each(|worker| world.crash(worker, 1));
    for tries in 1..=3 {
        assert_eq!((ready_after(&mut world, 500), world.charged("/t/w")), (1, tries));
        let scout = workers.iter().find(|worker| world.is_ready(worker)).unwrap();
        world.crash(scout, 1);
    }
    assert_eq!(ready_after(&mut world, 4_000), 20);
}

#[test]
fn a_child_that_never_becomes_ready_does_not_hold_up_a_healthy_one() {
    let mut world = World::new(&["n1"]);
    world.apply(&written(
        "name = 't'",
        &[("db", ""), ("web", "after = 'db'"), ("broken", "after = 'db'")],
    ));
    world.advance(ms(5_000));
    // The runners do not move, so no run becomes ready.
    let is_gated_soon = |world: &mut World, child| {
        world.sim.now += ms(500);
        world.command(Command::Tick);
        world.run(child).unwrap().awaits_dependency()
    };
    world.exit("/t/broken", ExitHow::Unready(ms(10_000)), None);
    assert!(!is_gated_soon(&mut world, "/t/broken"));
    world.crash("/t/web", 1);
    assert!(!is_gated_soon(&mut world, "/t/web"));
}

#[test]
fn a_child_needs_its_own_dependencies_and_those_of_its_supervisors() {
    let mut world = World::new(&["n1"]);
    world.apply(&written("name = 't'\nafter = ['/a']", &[("x", "after = ['b/pool']")]));
    world.apply(&written("name = 'a'", &[("job", "restart = 'transient'")]));
    assert_eq!(
        world.row("/t/x").waiting.unwrap(),
        "its dependency /b/pool does not exist"
    );
    world.apply(&written("name = 'b'", &[("pool", "count = 2")]));
    world.crash("/a/job", 0);
    world.stop("/b/pool/0");
    world.restart("/t/x");
    assert!(
        world.is_ready("/t/x"),
        "a finished job and one worker of a pool are enough"
    );
    world.stop("/b/pool/1");
    world.restart("/t/x");
    assert_eq!(world.row("/t/x").state, State::Waiting);
    world.apply(&written("name = 't'", &[("x", "")]));
    assert!(world.is_ready("/t/x"));
}

#[test]
fn a_temporary_or_kept_child_that_waits_for_a_dependency_still_starts_after_a_node_loss() {
    for keys in ["restart = 'temporary'", "on_disconnect = 'keep'"] {
        let mut world = World::new(&["n1"]);
        world.apply(&written(
            "name = 't'",
            &[("other", ""), ("x", &format!("after = '/db'\n{keys}"))],
        ));
        world.join("n2", 10, &[]);
        world.sim.lose(&"n1".parse().unwrap(), EndProof::Lease).unwrap();
        world.apply(&written("name = 'db'", &[("pg", "")]));
        assert!(world.is_ready("/t/x"), "{keys}");
    }
}

#[test]
fn a_temporary_child_that_has_not_started_leaves_a_drained_node_once_and_waits_for_room() {
    for keys in ["", "after = '/db'"] {
        let mut world = World::new(&["n1"]);
        world
            .change(Change::Apply(written(
                "name = 't'",
                &[("x", &format!("restart = 'temporary'\n{keys}"))],
            )))
            .unwrap();
        world.change(Change::Drain("n1".parse().unwrap())).unwrap();
        world.settle();
        assert_eq!(
            (world.run("/t/x"), world.row("/t/x").state, world.last("/t/x").count),
            (None, State::Waiting, 1)
        );
    }
}

#[test]
fn a_cycle_through_another_tree_is_refused() {
    let (mut world, _) = twenty_clients();
    let refusal = world
        .change(Change::Apply(written("name = 'db'", &[("pg", "after = '/t/w/3'")])))
        .unwrap_err();
    assert!(
        refusal.to_string().contains("/db/pg → /t/w/3 → /t/w → /db/pg"),
        "{refusal}"
    );
}
