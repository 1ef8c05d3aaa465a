//! Tests that children which crash their nodes are quarantined, and that innocent ones are not.

use std::time::Duration;

use pando_protocol::message::Change;
use pando_protocol::spec::{Attempts, ChildSpec, Strategy};
use pando_rules_harness::rules::specs::{nested, path, permanent, process, tree};
use pando_rules_harness::rules::world::World;
use pando_supervision::{Command, EventKind, RULES, report};

const SECOND: Duration = Duration::from_secs(1);
const A: &str = "/t/a";

fn world(nodes: usize, child: ChildSpec, bystanders: usize) -> World {
    let mut world = World::at_first_version();
    world.command(Command::RaiseRules(RULES));
    (1..=nodes).for_each(|number| world.join(&format!("n{number}"), 100, &[]));
    announce_versions(&mut world);
    let others = (0..bystanders).map(|index| permanent(&format!("b{index}")));
    world.apply(&tree("t", |_| {}, [child].into_iter().chain(others).collect()));
    world
}

fn announce_versions(world: &mut World) {
    for (node, known) in world.sim.cluster.nodes.clone() {
        world.command(Command::NodeKnows {
            node,
            session: known.current.unwrap(),
            enforces: None,
            rules: RULES,
        });
    }
}

fn quarantined(world: &World) -> Vec<&str> {
    let members = world.sim.cluster.members.iter();
    members
        .filter(|(_, member)| member.is_held())
        .map(|(path, _)| path.as_str())
        .collect()
}

fn is_suspect(world: &World) -> bool {
    world.sim.cluster.suspicion(&path(A)).is_some()
}

/// The node of `/t/a` is lost this long after the child's start, and comes back. Returns that node.
fn kill_its_node(world: &mut World, after: Duration) -> String {
    world.advance_to_run(A);
    world.advance(after);
    let node = world.node_of(A).unwrap();
    world.lose(&node);
    world.settle();
    world.rejoin(&node);
    announce_versions(world);
    node
}

/// Each killer takes its node down `fuse` seconds after its start, until all killers are quarantined.
fn rampage(world: &mut World, killers: &[&str], fuse: u64) {
    for _ in 0..1_500 {
        world.advance(SECOND);
        world.command(Command::Tick);
        world.settle();
        for killer in killers {
            if world.row(killer).uptime_ms >= Some(fuse * 1_000) {
                let node = world.node_of(killer).unwrap();
                world.lose(&node);
                world.rejoin(&node);
            }
        }
        if killers.iter().all(|killer| world.member(killer).is_held()) {
            return world.advance(SECOND * 200);
        }
    }
    panic!("only {:?} are quarantined", quarantined(world));
}

/// The story for the recorded logs.
pub fn story() -> World {
    let mut world = world(3, permanent("a"), 2);
    (0..8).for_each(|_| _ = kill_its_node(&mut world, SECOND));
    world.advance(SECOND * 3);
    world
}

#[test]
fn a_child_is_not_quarantined_if_another_node_is_lost_just_after_its_last_trial() {
    for (lease, apart, is_convicted) in [(2, 2, false), (2, 4, true), (20, 22, false), (20, 31, true)] {
        let mut world = world(3, permanent("a"), 0);
        world.command(Command::NoteLease(SECOND * lease));
        let lost = (0..8).map(|_| kill_its_node(&mut world, SECOND)).last().unwrap();
        world.advance(SECOND * apart);
        world.lose(if lost == "n1" { "n2" } else { "n1" });
        world.advance(SECOND * 60);
        assert_eq!(
            quarantined(&world).len(),
            usize::from(is_convicted),
            "a lease of {lease} s, {apart} s apart"
        );
        assert_eq!(world.is_ready(A), !is_convicted);
    }
}

#[test]
fn explain_shows_the_node_losses_behind_a_quarantine_and_pando_start_clears_them() {
    let mut world = story();
    assert_eq!(
        (quarantined(&world), world.count(EventKind::MemberQuarantined, A)),
        (vec![A], 1)
    );
    let now = report::explain(&world.sim.cluster, &path(A)).unwrap().now;
    assert!(
        now.contains("8 times in a row") && now.matches("after 1 s in a trial").count() == 2,
        "{now}"
    );
    let settled = report::settled(&world.sim.cluster, &path("/t")).unwrap();
    assert_eq!(
        (settled.whole, settled.verdict),
        (false, pando_protocol::view::Verdict::Short)
    );
    assert!(settled.stuck.unwrap().contains(&format!("`pando start {A}`")));
    world.restart("/t");
    assert!(world.member(A).conviction().is_some());
    world.start(A);
    kill_its_node(&mut world, SECOND);
    assert!(world.is_ready(A) && !is_suspect(&world));
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow; runs with --profile optimized")]
fn only_children_that_kill_their_nodes_are_quarantined_and_not_those_that_die_with_them() {
    for (nodes, fuse, killers) in [
        (2, 1, &[A][..]),
        (3, 2, &[A]),
        (3, 40, &[A]),
        (5, 3, &[A, "/t/b0", "/t/b1"]),
    ] {
        let mut world = world(nodes, permanent("a"), 9);
        rampage(&mut world, killers, fuse);
        world.settle();
        assert_eq!(quarantined(&world), killers, "{nodes} nodes, after {fuse} s");
        assert_eq!(world.row("/t").alive as usize, 10 - killers.len());
    }
}

#[test]
fn a_group_on_one_node_is_tried_as_a_whole() {
    let members = vec![permanent("x"), permanent("y")];
    let group = nested(
        "g",
        |_, group| (group.strategy, group.colocate) = (Strategy::OneForAll, true),
        members,
    );
    let mut world = world(3, group, 3);
    rampage(&mut world, &["/t/g/y"], 2);
    assert_eq!(quarantined(&world), ["/t/g/x", "/t/g/y"]);
}

#[test]
fn five_node_losses_in_a_row_do_not_delay_a_child_and_are_forgotten_after_a_long_run() {
    let mut world = world(3, permanent("a"), 0);
    for seconds in [5, 5, 5, 5, 5, 21, 5, 5, 5, 601, 601, 601, 601, 601, 601] {
        kill_its_node(&mut world, SECOND * seconds);
        assert!(world.is_ready(A));
    }
}

#[test]
fn a_suspect_is_cleared_by_its_trial_or_by_an_operator() {
    let mut world = world(3, permanent("a"), 0);
    (0..6).for_each(|_| _ = kill_its_node(&mut world, SECOND));
    assert_eq!(
        world.row(A).waiting.unwrap(),
        "it may take nodes down, and is tried alone in 10 s"
    );
    let mut restarted = world.clone();
    restarted.restart(A);
    assert!(restarted.is_ready(A) && !is_suspect(&restarted));
    kill_its_node(&mut world, SECOND * 13);
    assert!(world.is_ready(A) && !is_suspect(&world));
}

#[test]
fn outages_of_several_nodes_convict_nobody_even_if_they_always_begin_under_one_child() {
    let mut world = world(5, permanent("a"), 4);
    for _ in 0..25 {
        let first = kill_its_node(&mut world, SECOND * 11);
        let second = if first == "n5" { "n4" } else { "n5" };
        world.lose(second);
        world.rejoin(second);
    }
    assert_eq!(quarantined(&world), [""; 0]);
}

#[test]
fn a_child_that_is_assigned_to_several_dead_nodes_in_a_row_is_not_suspected_of_killing_them() {
    let mut world = world(9, permanent("a"), 0);
    (0..8).for_each(|_| world.lose(&world.node_of(A).unwrap()));
    world.settle();
    assert!(world.is_ready(A));
}

#[test]
fn two_broken_machines_do_not_convict_the_child_that_moves_between_them() {
    let mut world = world(3, permanent("a"), 0);
    for _ in 0..7 {
        // Without its penalty, the machine gets the child again.
        let lost = kill_its_node(&mut world, SECOND);
        world.change(Change::Undrain(lost.parse().unwrap())).unwrap();
        assert_ne!(lost, "n3");
    }
    world.advance_to_run(A);
    assert_eq!(world.node_of(A).unwrap(), "n3");
}

#[test]
fn max_node_losses_sets_the_limit_and_a_single_node_causes_no_quarantine() {
    for (nodes, most, kills, is_held) in [
        (3, Attempts::Limited(4), 4, true),
        (3, Attempts::Unlimited, 25, false),
        (1, Attempts::Limited(4), 25, false),
    ] {
        let mut world = world(nodes, process("a", |_, spec| spec.max_node_losses = Some(most)), 0);
        (0..kills).for_each(|_| _ = kill_its_node(&mut world, SECOND));
        world.advance(SECOND * 3);
        assert_eq!((world.member(A).is_held(), is_suspect(&world)), (is_held, false));
    }
}
