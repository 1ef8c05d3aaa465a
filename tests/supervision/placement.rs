//! Tests the placement of children on nodes, and the reasons for which a child waits.

use std::time::Duration;

use pando_protocol::cause::ExitHow;
use pando_protocol::ids::NodeName;
use pando_protocol::message::Change;
use pando_protocol::spec::{ChildSpec, Strategy, SupervisorSpec};
use pando_protocol::view::State;
use pando_rules_harness::rules::specs::{nested, permanent, process, tree, written};
use pando_rules_harness::rules::world::World;
use pando_supervision::EventKind;

fn placed(id: &str, edit: impl FnOnce(&mut pando_protocol::spec::ProcessSpec)) -> ChildSpec {
    process(id, |_, spec| edit(spec))
}

fn zones() -> World {
    let mut world = World::new(&[]);
    world.join("n1", 4, &["zone=a"]);
    world.join("n2", 4, &["zone=b", "disk=ssd"]);
    world.join("n3", 4, &["zone=b"]);
    world
}

fn nodes(world: &World, children: &[&str]) -> Vec<String> {
    children
        .iter()
        .map(|child| world.node_of(&format!("/t/{child}")).unwrap_or_default())
        .collect()
}

#[test]
fn placement_prefers_the_node_with_the_fewest_children_and_then_goes_by_name() {
    let mut world = zones();
    world.apply(&tree("t", |_| {}, ["a", "b", "c", "d"].map(permanent).into()));
    assert_eq!(nodes(&world, &["a", "b", "c", "d"]), ["n1", "n2", "n3", "n1"]);
}

#[test]
fn required_labels_filter_the_nodes_and_preferred_ones_rank_them() {
    let mut world = zones();
    let only = placed("a", |spec| _ = spec.place.require.insert("zone=b".parse().unwrap()));
    let rather = placed("b", |spec| _ = spec.place.prefer.insert("disk=ssd".parse().unwrap()));
    let also = placed("c", |spec| _ = spec.place.prefer.insert("zone=z".parse().unwrap()));
    world.apply(&tree("t", |_| {}, vec![only, rather, also]));
    assert_eq!(nodes(&world, &["a", "b", "c"]), ["n2", "n2", "n1"]);
}

#[test]
fn siblings_with_the_same_spread_key_go_to_different_values_of_the_label() {
    let mut world = World::new(&[]);
    for (name, zone) in [("n1", "zone=a"), ("n2", "zone=a"), ("n3", "zone=b"), ("n4", "zone=c")] {
        world.join(name, 9, &[zone]);
    }
    world.apply(&tree("t", |_| {}, ["a", "b", "c", "d"].map(spread).into()));
    assert_eq!(nodes(&world, &["a", "b", "c", "d"]), ["n1", "n3", "n4", "n2"]);
}

fn spread(id: &str) -> ChildSpec {
    placed(id, |spec| spec.place.spread = Some("zone".into()))
}

/// The zones in which these run.
fn zones_of(world: &World, children: &[&str]) -> Vec<String> {
    let labels = |node: String| {
        world.sim.cluster.nodes[&node.parse::<NodeName>().unwrap()]
            .labels
            .clone()
    };
    nodes(world, children)
        .into_iter()
        .map(|node| labels(node).first().unwrap().value.clone())
        .collect()
}

#[test]
fn members_of_a_group_that_get_their_places_together_are_spread() {
    let mut world = World::new(&[]);
    for (name, zone) in [("n1", "zone=a"), ("n2", "zone=a"), ("n3", "zone=b"), ("n4", "zone=c")] {
        world.join(name, 9, &[zone]);
    }
    let all = ["a", "b", "c"];
    let group = |root: &mut SupervisorSpec| (root.strategy, root.colocate) = (Strategy::OneForAll, false);
    world.apply(&tree("t", group, all.map(spread).into()));
    assert_eq!(zones_of(&world, &all), ["a", "b", "c"]);
    assert_eq!(
        nodes(&world, &all),
        ["n1", "n3", "n4"],
        "a place that is kept counts like a run"
    );
}

#[test]
fn siblings_that_leave_a_drained_node_together_are_spread() {
    let mut world = World::new(&[]);
    world.join("n1", 9, &["zone=a"]);
    let all = ["a", "b", "c"];
    world.apply(&tree("t", |_| {}, all.map(spread).into()));
    for (name, zone) in [
        ("n2", "zone=b"),
        ("n3", "zone=b"),
        ("n4", "zone=b"),
        ("n5", "zone=c"),
        ("n6", "zone=d"),
    ] {
        world.join(name, 9, &[zone]);
    }
    world
        .change(Change::Drain("n1".parse().unwrap()))
        .expect("it is drained");
    world.settle();
    assert_eq!(zones_of(&world, &all), ["b", "c", "d"]);
}

#[test]
fn a_child_without_free_slots_gives_the_reason_and_is_placed_once_some_are_freed() {
    let mut world = World::new(&[]);
    world.join("n1", 3, &[]);
    let big = placed("b", |spec| spec.slots = 2);
    world.apply(&tree("t", |_| {}, vec![placed("a", |spec| spec.slots = 2), big]));
    let row = world.row("/t/b");
    assert_eq!(row.state, State::Waiting);
    assert_eq!(
        row.waiting.as_deref(),
        Some("no node can take it: n1 has 1 of 3 slots free, 2 needed")
    );
    assert_eq!(world.count(EventKind::ChildWaiting, "/t/b"), 1);
    world.stop("/t/a");
    assert!(world.is_ready("/t/b"));
}

#[test]
fn a_waiting_child_causes_one_event_however_often_nodes_come_and_go() {
    let mut world = World::new(&["n1", "n2"]);
    let picky = |id: &str| placed(id, |spec| spec.place.require = ["zone=b".parse().unwrap()].into());
    world.apply(&tree("t", |_| {}, vec![permanent("a"), picky("x"), picky("y")]));
    let many = (0..1_500).map(|nth| picky(&format!("w{nth}"))).collect();
    world.apply(&tree("many", |_| {}, many));
    assert_eq!(
        [
            world.count(EventKind::ChildWaiting, "/t/x"),
            world.count(EventKind::ChildWaiting, "/t/y")
        ],
        [1, 1]
    );
    let mut told = world
        .sim
        .events
        .iter()
        .filter(|event| event.sentence().contains("many"))
        .map(|event| event.stored_text.as_str());
    assert_eq!(
        told.next_back(),
        Some(
            "1500 children of tree many wait; /many/w0: no node can take it: n1 lacks the label zone=b, n2 lacks the label zone=b"
        )
    );
    let before = world.sim.events.len();
    world.lose("n2");
    assert!(
        world
            .row("/many/w7")
            .waiting
            .is_some_and(|waiting| waiting.contains("n2 is down")),
        "it is up to date"
    );
    world.rejoin("n2");
    world.settle();
    let since = &world.sim.events[before..];
    assert!(
        since.len() < 10 && since.iter().all(|event| event.kind != EventKind::ChildWaiting),
        "{since:?}"
    );
}

#[test]
fn every_reason_to_wait_names_the_nodes_and_what_each_lacks() {
    let mut world = World::new(&[]);
    let picky = placed("a", |spec| {
        spec.place.require.insert("zone=b".parse().unwrap());
        spec.slots = 2;
    });
    world.apply(&tree("t", |_| {}, vec![picky]));
    assert_eq!(world.row("/t/a").waiting.as_deref(), Some("no node has joined yet"));
    world.join("n1", 4, &["zone=a"]);
    world.join("n2", 1, &["zone=b"]);
    world.join("n3", 4, &["zone=b"]);
    world.lose("n3");
    world.settle();
    let expected = "no node can take it: n1 lacks the label zone=b, n2 has 1 of 1 slots free, 2 needed, n3 is down";
    assert_eq!(world.row("/t/a").waiting.as_deref(), Some(expected));
    world.rejoin("n3");
    world.settle();
    assert!(world.is_ready("/t/a"));
}

#[test]
fn children_that_wait_are_placed_in_the_order_in_which_they_began() {
    let mut world = World::new(&[]);
    world.apply(&tree("t", |_| {}, ["z", "y", "x"].map(permanent).into()));
    world.join("n1", 2, &[]);
    world.settle();
    assert_eq!(nodes(&world, &["z", "y", "x"]), ["n1", "n1", ""]);
}

#[test]
fn a_crashed_child_restarts_on_the_same_node_and_keeps_its_slot() {
    let mut world = World::new(&[]);
    world.join("n1", 1, &[]);
    world.apply(&tree("t", |_| {}, vec![permanent("a"), permanent("b")]));
    world.crash("/t/a", 1);
    assert_eq!(
        (world.node_of("/t/a").as_deref(), world.row("/t/b").state),
        (Some("n1"), State::Waiting)
    );
    world.join("n2", 9, &[]);
    world.settle();
    world.advance_to_run("/t/a");
    world.crash("/t/a", 1);
    assert_eq!(world.node_of("/t/a").as_deref(), Some("n1"));
}

#[test]
fn a_child_does_not_move_back_when_its_lost_node_returns() {
    let mut world = zones();
    world.apply(&tree("t", |_| {}, vec![permanent("a")]));
    world.lose("n1");
    world.settle();
    world.rejoin("n1");
    world.settle();
    assert_eq!(world.node_of("/t/a").as_deref(), Some("n2"));
}

#[test]
fn a_child_returns_to_a_node_where_its_start_failed_if_no_other_is_left() {
    let mut world = World::new(&[]);
    world.join("n1", 2, &[]);
    world.join("n2", 1, &[]);
    world.apply(&tree("t", |_| {}, vec![permanent("a")]));
    world.exit("/t/a", ExitHow::StartFailed("no".into()), None);
    assert_eq!(world.node_of("/t/a").as_deref(), Some("n2"));
    world.lose("n2");
    world.settle();
    assert_eq!(world.node_of("/t/a").as_deref(), Some("n1"));
}

#[test]
fn a_child_with_the_largest_number_of_slots_waits_without_an_overflow() {
    let mut world = World::new(&[]);
    world.join("n1", u32::MAX, &[]);
    world.apply(&tree(
        "t",
        |_| {},
        vec![permanent("a"), placed("b", |spec| spec.slots = u32::MAX)],
    ));
    assert_eq!(world.row("/t/b").state, State::Waiting);
}

#[test]
fn a_colocated_group_that_fits_only_one_node_is_placed_before_a_child_that_fits_any() {
    let mut world = World::default();
    world.join("n1", 3, &[]);
    world.join("n2", 1, &[]);
    let whole = nested("b", |_, b| b.colocate = true, ["x", "y", "z"].map(permanent).into());
    world.apply(&tree(
        "t",
        |root| root.strategy = Strategy::OneForAll,
        vec![permanent("a"), whole],
    ));
    assert_eq!(nodes(&world, &["a", "b/x", "b/y", "b/z"]), ["n2", "n1", "n1", "n1"]);
}

#[test]
fn after_all_nodes_were_stopped_children_are_spread_over_those_that_come_back_together() {
    let mut world = World::new(&["n1", "n2", "n3"]);
    let children = ["a", "b", "c", "d", "e", "f"];
    world.apply(&tree("t", |_| {}, children.map(permanent).into()));
    for node in ["n1", "n2", "n3"] {
        world.leave(node);
    }
    for node in ["n3", "n1", "n2"] {
        world.rejoin(node);
        assert_eq!(nodes(&world, &children), [""; 6], "the others may come as well");
    }
    let why = world.row("/t/a").waiting;
    assert_eq!(why.as_deref(), Some("other nodes, which may come back now"));
    world.advance(Duration::from_secs(2));
    for node in ["n1", "n2", "n3"] {
        assert_eq!(
            nodes(&world, &children).iter().filter(|at| *at == node).count(),
            2,
            "{:?}",
            nodes(&world, &children)
        );
    }
}

#[test]
fn workers_with_the_same_port_never_share_a_node() {
    let mut world = World::default();
    let pool = |same| {
        written(
            "name = 't'",
            &[("p", &format!("count = 3\nport = 80\nsame_port = {same}"))],
        )
    };
    let nodes = |world: &mut World| {
        world.advance(Duration::from_secs(30));
        let mut nodes = Vec::from_iter((0..3).filter_map(|index| world.node_of(&format!("/t/p/{index}"))));
        nodes.sort();
        nodes.join(" ")
    };
    ["n1", "n2"].into_iter().for_each(|node| world.join(node, 10, &[]));
    world.apply(&pool(false));
    assert_eq!(nodes(&mut world), "n1 n1 n2");
    world.apply(&pool(true));
    assert_eq!(nodes(&mut world), "n1 n2");
    let waits = (0..3)
        .find_map(|index| world.row(&format!("/t/p/{index}")).waiting)
        .unwrap();
    assert!(waits.contains("on the same port"), "{waits}");
    world.join("n3", 10, &[]);
    world.restart("/t/p");
    assert_eq!(nodes(&mut world), "n1 n2 n3");
    world.change(Change::Drain("n1".parse().unwrap())).unwrap();
    assert_eq!(nodes(&mut world), "n1 n2 n3");
    world.join("n4", 10, &[]);
    assert_eq!(nodes(&mut world), "n2 n3 n4");
    world.lose("n2");
    assert_eq!(nodes(&mut world), "n3 n4");
    let running = (0..3)
        .map(|index| format!("/t/p/{index}"))
        .find(|worker| world.run(worker).is_some())
        .unwrap();
    world.stop(&running);
    assert_eq!(nodes(&mut world), "n3 n4");
}
