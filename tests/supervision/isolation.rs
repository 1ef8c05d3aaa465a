//! Tests `when_spent = "hold"`, with which a child fails alone.

use pando_protocol::spec::TreeSpec;
use pando_protocol::view::{State, Verdict};
use pando_rules_harness::rules::specs::{ms, path, written};
use pando_rules_harness::rules::world::World;
use pando_supervision::report;

fn site(version: &str) -> TreeSpec {
    let cwd = format!("cwd = '{version}'");
    let members = format!("[{{ id = 'x', command = ['x'], {cwd} }}, {{ id = 'y', command = ['y'] }}]");
    let group = format!("[[children]]\nid = 'g'\nstrategy = 'one_for_all'\nchildren = {members}");
    let children = [
        ("a", &*cwd),
        ("p", &format!("count = 2\n{cwd}")),
        ("vital", "when_spent = 'escalate'"),
    ];
    written(&format!("name = 't'\nrecover = 'never'\n{group}"), &children)
}

fn running() -> World {
    let mut world = World::new(&["n1"]);
    world.apply(&site("old"));
    world
}

#[test]
fn a_held_child_stays_down_without_its_siblings_until_it_is_started_or_its_spec_changes() {
    let remedies: [fn(&mut World, &str); 4] = [
        World::start,
        World::restart,
        |world, _| world.start("/t"),
        |world, _| _ = world.apply(&site("new")),
    ];
    for (crashing, failed, left) in [("/t/a", "/t/a", 5), ("/t/p/1", "/t/p/1", 5), ("/t/g/x", "/t/g", 4)] {
        let mut world = running();
        for remedy in remedies {
            world.crash_times(crashing, 6);
            world.advance(ms(100_000));
            let root = world.row("/t");
            assert_eq!(
                (world.row(failed).state, root.verdict, root.alive),
                (State::Failed, Verdict::Short, left)
            );
            let stuck = report::settled(&world.sim.cluster, &path("/t")).unwrap().stuck.unwrap();
            assert!(
                stuck.contains("6 crashes in 10 s") && stuck.contains(&format!("`pando start {failed}`")),
                "{stuck}"
            );
            remedy(&mut world, failed);
            assert_eq!((world.row("/t").alive, world.history("/t/vital").len()), (6, 0));
        }
    }
}

#[test]
fn with_when_spent_hold_each_child_has_its_own_budget_and_a_sibling_may_still_escalate() {
    let mut world = running();
    for child in ["/t/p/0", "/t/p/1", "/t/a", "/t/vital"] {
        world.crash_times(child, 5);
    }
    world.advance_to_run("/t/vital");
    assert_eq!(world.row("/t").alive, 6);
    world.crash("/t/vital", 1);
    world.settle();
    assert_eq!(world.row("/t").state, State::Failed);
}

#[test]
fn explain_says_that_a_supervisor_never_gives_up_if_all_its_children_have_when_spent_hold() {
    let world = running();
    let gives_up = |at| report::explain(&world.sim.cluster, &path(at)).unwrap().gives_up;
    assert!(gives_up("/t/p").starts_with("never"), "{}", gives_up("/t/p"));
    assert!(gives_up("/t").ends_with("the tree fails"), "/t/vital may escalate");
}
