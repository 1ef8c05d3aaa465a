//! Tests follow-up work, such as placement, that rules version 7 omits and the newest rules do.

use pando_protocol::ids::NodeName;
use pando_protocol::message::Change;
use pando_rules_harness::follow_ups::no_follow_up_is_forgotten;
use pando_rules_harness::rules::specs::{ms, path, written};
use pando_rules_harness::rules::world::World;
use pando_supervision::check::after_bare_undrain;
use pando_supervision::{Command, EndProof, RULES};

fn n1() -> NodeName {
    "n1".parse().unwrap()
}

fn with_rules(version: u32) -> World {
    let mut world = World::at_first_version();
    world.command(Command::RaiseRules(version));
    world.sim.announces_versions = true;
    world.join("n1", 100, &[]);
    world
}

#[test]
fn a_change_to_a_node_triggers_the_placement_of_waiting_children() {
    for version in [7, RULES] {
        let mut world = with_rules(version);
        world.change(Change::Drain(n1())).unwrap();
        world.apply(&written("name = 't'", &[("web", "")]));
        assert_eq!(world.run("/t/web"), None);
        let changed = after_bare_undrain(&world.sim.cluster, &n1());
        assert_eq!(
            changed.run(&path("/t/web")).is_some(),
            version == RULES,
            "version {version}"
        );
    }
}

#[test]
fn after_a_job_succeeds_one_dependent_child_starts_first_and_the_others_follow_a_second_later() {
    for (version, ready) in [(7, 1), (RULES, 3)] {
        let mut world = with_rules(version);
        world.apply(&written(
            "name = 't'",
            &[("migrate", "job = true"), ("web", "count = 3\nafter = 'migrate'")],
        ));
        world.crash("/t/migrate", 0);
        world.advance(ms(2_000));
        assert_eq!(world.row("/t/web").alive, ready, "version {version}");
    }
}

#[test]
fn an_update_notices_that_its_new_process_is_unreachable() {
    for version in [7, RULES] {
        let mut world = with_rules(version);
        for release in ["a", "b"] {
            let keys = format!("env.V = '{release}'\nupdate = {{}}\non_disconnect = 'keep'");
            world.apply(&written("name = 't'", &[("web", &keys)]));
        }
        world.advance(ms(2_000));
        world.sim.lose(&n1(), EndProof::Lease).unwrap();
        world.sim.cluster.head.rules = RULES; // The check skips older versions.
        let checked = no_follow_up_is_forgotten(&world.sim.cluster);
        assert_eq!(checked.is_ok(), version == RULES, "version {version}: {checked:?}");
    }
}
