//! Tests groups: `one_for_all` and `rest_for_one`, on one node and across nodes.

use std::time::Duration;

use pando_protocol::cause::{CauseClass, ExitHow};
use pando_protocol::message::Change;
use pando_protocol::spec::{ChildSpec, Intensity, Restart, Strategy, SupervisorSpec, TreeSpec, Work};
use pando_protocol::view::State;
use pando_rules_harness::rules::specs::{budget, nested, path, permanent, process, tree, with_restart};
use pando_rules_harness::rules::world::World;
use pando_supervision::{EventKind, report};

fn group(strategy: Strategy, children: Vec<ChildSpec>) -> TreeSpec {
    tree(
        "g",
        |root| (root.strategy, root.colocate) = (strategy, strategy.is_group()),
        children,
    )
}

/// The same with members that need not stay together.
fn spread_group(strategy: Strategy, children: Vec<ChildSpec>) -> TreeSpec {
    tree("g", |root| root.strategy = strategy, children)
}

/// A child that must run on this node.
fn on(id: &str, node: &str) -> ChildSpec {
    let label = format!("at={node}").parse().expect("a label");
    process(id, |_, spec| spec.place.require = [label].into())
}

/// Three nodes, and a group with one member on each: a on n1, b on n2, c on n3.
fn across_nodes(strategy: Strategy) -> World {
    let mut world = World::default();
    for name in ["n1", "n2", "n3"] {
        world.join(name, 10, &[&format!("at={name}")]);
    }
    world.apply(&spread_group(
        strategy,
        vec![on("a", "n1"), on("b", "n2"), on("c", "n3")],
    ));
    world
}

/// The order in which things happened to children since event `after`, as `a ended`, `a started`, `a ready`.
fn story(world: &World, after: usize) -> Vec<String> {
    let word = |kind| match kind {
        EventKind::ChildExited => Some("ended"),
        EventKind::ChildStarted => Some("started"),
        EventKind::ChildReady => Some("ready"),
        _ => None,
    };
    let told = world.sim.events[after..].iter();
    told.filter_map(|event| Some(format!("{} {}", event.path.as_ref()?.name(), word(event.kind)?)))
        .collect()
}

fn numbers(world: &World, paths: &[&str]) -> Vec<u64> {
    paths
        .iter()
        .map(|path| world.run(path).expect("it runs").incarnation.0)
        .collect()
}

const ALL: [&str; 3] = ["/g/a", "/g/b", "/g/c"];

/// A member crashes, the others are told to stop, and before they have, a new spec takes out the crashed one or puts it last.
#[test]
fn a_group_restart_stops_all_members_although_a_new_spec_reorders_them() {
    for list in [&["b", "c"][..], &["b", "c", "a"], &["n", "c", "b"]] {
        let mut world = World::new(&["n1"]);
        let of = |list: &[&str]| group(Strategy::OneForAll, list.iter().map(|id| permanent(id)).collect());
        world.apply(&of(&["a", "b", "c"]));
        let before = numbers(&world, &["/g/b", "/g/c"]);
        world.crash("/g/a", 1);
        world.change(Change::Apply(of(list))).expect("it is accepted");
        for _ in 0..20 {
            world.settle();
            world.advance(Duration::from_millis(500));
        }
        for (path, before) in ["/g/b", "/g/c"].into_iter().zip(before) {
            assert!(
                world.is_ready(path) && world.run(path).expect("it runs").incarnation.0 > before,
                "{path}, {list:?}"
            );
        }
    }
}

#[test]
fn a_group_starts_in_order_each_after_the_one_before_is_ready() {
    let mut world = World::new(&["n1"]);
    world
        .change(Change::Apply(group(
            Strategy::OneForAll,
            vec![permanent("a"), permanent("b"), permanent("c")],
        )))
        .unwrap();
    assert_eq!(world.row("/g/a").state, State::Starting);
    assert_eq!(world.row("/g/b").state, State::Waiting);
    assert_eq!(
        world.row("/g/c").waiting.as_deref(),
        Some("/g/a is ready, which starts before it")
    );
    world.settle();
    assert_eq!(
        story(&world, 0),
        ["a started", "a ready", "b started", "b ready", "c started", "c ready"]
    );
    assert_eq!(world.count(EventKind::GroupStarted, "/g"), 1);
}

#[test]
fn one_for_all_takes_all_down_in_reverse_and_starts_all_in_order() {
    let mut world = across_nodes(Strategy::OneForAll);
    let told = world.sim.events.len();
    world.crash("/g/b", 1);
    world.advance(Duration::from_secs(1));
    assert_eq!(
        story(&world, told),
        [
            "b ended",
            "c ended",
            "a ended",
            "a started",
            "a ready",
            "b started",
            "b ready",
            "c started",
            "c ready"
        ]
    );
    let charged: Vec<bool> = ALL.iter().map(|path| world.last(path).charged).collect();
    assert_eq!(charged, [false, true, false]);
    assert_eq!(
        world.last("/g/a").cause.message,
        "stopped because its group restarts (SIGTERM)"
    );
}

#[test]
fn rest_for_one_restarts_the_failed_child_and_all_after_it() {
    let mut world = across_nodes(Strategy::RestForOne);
    let (told, before) = (world.sim.events.len(), numbers(&world, &ALL));
    world.crash("/g/b", 1);
    world.advance(Duration::from_secs(1));
    assert_eq!(
        story(&world, told),
        ["b ended", "c ended", "b started", "b ready", "c started", "c ready"]
    );
    assert_eq!(
        numbers(&world, &["/g/a"]),
        before[..1],
        "what starts before it is not touched"
    );

    let told = world.sim.events.len();
    world.crash("/g/a", 1);
    world.advance(Duration::from_secs(1));
    assert_eq!(
        story(&world, told),
        [
            "a ended",
            "c ended",
            "b ended",
            "a started",
            "a ready",
            "b started",
            "b ready",
            "c started",
            "c ready"
        ]
    );
}

#[test]
fn a_group_restarts_only_after_all_its_old_processes_are_known_to_have_ended() {
    let mut world = across_nodes(Strategy::OneForAll);
    world.silence("n3"); // Its runner hears nothing and says nothing; c runs on.
    world.crash("/g/a", 1);
    world.advance(Duration::from_secs(5));
    assert_eq!(world.row("/g/a").state, State::Waiting);
    assert_eq!(world.row("/g/a").waiting.as_deref(), Some("/g/c stops"));
    assert!(world.run("/g/b").is_some(), "b is stopped after c");
    world.lose("n3");
    world.sim.silent.clear();
    world.advance(Duration::from_secs(5));
    assert!(world.run("/g/a").is_none(), "c has no node that it can run on");
    assert!(
        world
            .row("/g")
            .waiting
            .is_some_and(|waiting| waiting.contains("/g/c has no place"))
    );
    world.join("n3", 10, &["at=n3"]);
    world.advance(Duration::from_secs(1));
    assert!(ALL.iter().all(|path| world.is_ready(path)));
}

#[test]
fn a_group_restart_is_charged_once_whatever_else_ends_meanwhile() {
    let mut world = across_nodes(Strategy::OneForAll);
    world.crash("/g/b", 1);
    world.crash("/g/a", 1);
    world.crash("/g/c", 1);
    world.advance(Duration::from_secs(1));
    assert_eq!(world.charged("/g"), 1);
    assert_eq!(world.last("/g/a").payer, "nobody: its group restarts");
    assert!(ALL.iter().all(|path| world.is_ready(path)));
}

#[test]
fn a_crash_of_an_earlier_member_extends_a_rest_for_one_restart_without_a_second_charge() {
    let mut world = across_nodes(Strategy::RestForOne);
    let told = world.sim.events.len();
    world.crash("/g/b", 1); // c is asked to stop and has not ended.
    world.crash("/g/a", 1);
    assert_eq!(
        world.last("/g/a").payer,
        "nobody: its group restarts already, and that is paid for"
    );
    world.advance(Duration::from_secs(1));
    assert_eq!(
        story(&world, told),
        [
            "b ended",
            "a ended",
            "c ended",
            "a started",
            "a ready",
            "b started",
            "b ready",
            "c started",
            "c ready"
        ]
    );
    assert_eq!(world.charged("/g"), 1);
}

#[test]
fn an_earlier_member_that_fails_during_the_delay_of_its_group_is_not_charged() {
    let mut world = across_nodes(Strategy::RestForOne);
    world.crash("/g/b", 1);
    world.settle(); // c has stopped.
    assert!(world.run("/g/c").is_none() && world.is_ready("/g/a"));
    world.crash("/g/a", 1);
    assert_eq!(
        world.last("/g/a").payer,
        "nobody: its group restarts already, and that is paid for"
    );
    world.advance(Duration::from_secs(1));
    assert!(ALL.iter().all(|path| world.is_ready(path)));
    assert_eq!(world.charged("/g"), 1);
    world.crash("/g/a", 1);
    assert!(world.last("/g/a").charged, "the new generation had begun");
}

#[test]
fn an_uncharged_crash_in_a_group_is_still_followed_by_a_backoff() {
    let mut world = across_nodes(Strategy::RestForOne);
    world.crash("/g/b", 1);
    world.lose("n3");
    world.advance(Duration::from_secs(5));
    assert_eq!(
        world.row("/g").state,
        State::Waiting,
        "c has no node that it can run on"
    );
    world.crash("/g/a", 1);
    world.join("n3", 10, &["at=n3"]);
    world.settle();
    assert!(world.run("/g/a").is_none());
    assert_eq!(
        world.last("/g/a").decision.split(" after ").next(),
        Some("/g restarts with it")
    );
    world.advance(Duration::from_secs(1));
    assert!(ALL.iter().all(|path| world.is_ready(path)));
    assert_eq!(world.charged("/g"), 1);
}

#[test]
fn the_budget_of_a_group_counts_restarts_and_not_members() {
    let mut world = World::new(&["n1"]);
    let children = vec![permanent("a"), permanent("b")];
    world.apply(&tree(
        "g",
        |root| (root.strategy, root.intensity) = (Strategy::OneForAll, budget(2, 60)),
        children,
    ));
    for _ in 0..2 {
        world.crash("/g/a", 1);
        world.advance(Duration::from_secs(2));
        assert!(world.is_ready("/g/b"));
    }
    world.crash("/g/b", 1);
    world.advance(Duration::from_secs(2));
    assert_eq!(world.row("/g").state, State::Failed);
}

#[test]
fn losing_the_node_of_a_group_member_restarts_the_group_without_a_charge() {
    let mut world = World::new(&["n1", "n2", "n3"]);
    world.apply(&spread_group(
        Strategy::OneForAll,
        vec![permanent("a"), permanent("b"), permanent("c")],
    ));
    let before = numbers(&world, &ALL);
    let lost = world.row("/g/b").node.expect("it runs");
    world.lose(lost.as_str());
    world.advance(Duration::from_secs(1));
    let after = numbers(&world, &ALL);
    assert!(
        before.iter().zip(&after).all(|(before, after)| after > before),
        "{before:?} {after:?}"
    );
    assert_eq!(world.row("/g").restart_rate, 0);
    assert_eq!(world.last("/g/b").cause.class, CauseClass::NodeLost);
    assert!(!world.last("/g/b").charged);
}

/// A group of a and b, where b has crashed and waits for 40 s.
fn with_a_long_delay() -> (World, TreeSpec) {
    let mut world = World::new(&["n1"]);
    let slow = process("b", |child, _| {
        (child.backoff.base, child.backoff.cap) = (Duration::from_secs(40), Duration::from_secs(40));
    });
    let spec = group(Strategy::OneForAll, vec![permanent("a"), slow]);
    world.apply(&spec);
    world.crash("/g/b", 1);
    (world, spec)
}

/// The same spec with another command for one of its processes, which lies below these.
fn mended(mut spec: TreeSpec, path: &[&str]) -> TreeSpec {
    let mut supervisor = &mut spec.root;
    for (nth, id) in path.iter().enumerate() {
        let child = supervisor
            .children
            .iter_mut()
            .find(|child| child.id.as_str() == *id)
            .expect("it is there");
        match &mut child.work {
            Work::Supervisor(below) => supervisor = below,
            Work::Process(process) if nth + 1 == path.len() => {
                std::sync::Arc::make_mut(process).command.args.push("mended".into());
                break;
            }
            Work::Process(_) | Work::Pool(_) => panic!("{path:?} leads nowhere"),
        }
    }
    spec
}

#[test]
fn a_restart_of_a_member_ends_the_delay_of_its_group() {
    for member in ["/g/a", "/g/b"] {
        let (mut world, _) = with_a_long_delay();
        world.settle();
        assert!(world.run("/g/a").is_none() && world.run("/g/b").is_none());
        world.restart(member);
        assert!(world.is_ready("/g/a") && world.is_ready("/g/b"), "{member}");
    }
}

#[test]
fn a_restart_of_a_member_ends_the_delay_also_while_its_group_is_still_taken_down() {
    let (mut world, _) = with_a_long_delay();
    assert!(world.run("/g/a").is_some(), "it was asked to end and has not yet");
    world.restart("/g/b");
    assert!(world.is_ready("/g/a") && world.is_ready("/g/b"));
}

#[test]
fn a_fixed_spec_ends_the_delay_of_a_group() {
    let (mut world, spec) = with_a_long_delay();
    world.settle();
    world.apply(&mended(spec.clone(), &["b"]));
    assert!(world.is_ready("/g/a") && world.is_ready("/g/b"));

    let (mut world, _) = with_a_long_delay();
    world.settle();
    world.apply(&group(Strategy::OneForAll, vec![permanent("a")]));
    assert!(world.is_ready("/g/a"), "the one that it waited for was taken out");
}

#[test]
fn a_spec_that_changes_no_member_of_a_group_keeps_its_delay() {
    let mut world = World::new(&["n1"]);
    let slow = process("b", |child, _| {
        (child.backoff.base, child.backoff.cap) = (Duration::from_secs(40), Duration::from_secs(40));
    });
    let all = |pool: &mut SupervisorSpec| {
        (pool.strategy, pool.intensity) = (Strategy::OneForAll, Intensity::Unlimited);
    };
    let pool = nested("pool", |_, pool| all(pool), vec![slow]);
    let spec = tree("g", |_| {}, vec![permanent("x"), pool]);
    world.apply(&spec);
    world.crash("/g/pool/b", 1);
    world.settle();
    world.apply(&mended(spec, &["x"]));
    assert!(world.is_ready("/g/x") && !world.is_ready("/g/pool/b"));
    world.advance(Duration::from_secs(40));
    assert!(world.is_ready("/g/pool/b"));
}

#[test]
fn a_spec_that_changes_a_child_ends_the_delay_of_its_supervisor() {
    for strategy in [Strategy::OneForOne, Strategy::RestForOne] {
        let mut world = World::new(&["n1"]);
        let slow = |child: &mut ChildSpec, pool: &mut SupervisorSpec| {
            (child.backoff.base, child.backoff.cap) = (Duration::from_secs(40), Duration::from_secs(40));
            pool.intensity = budget(0, 10);
        };
        let spec = group(
            strategy,
            vec![
                permanent("a"),
                nested("pool", slow, vec![permanent("x"), permanent("y")]),
            ],
        );
        world.apply(&spec);
        world.crash("/g/pool/x", 1);
        world.settle();
        assert!(world.run("/g/pool/x").is_none() && world.run("/g/pool/y").is_none());
        world.apply(&mended(spec, &["pool", "x"]));
        assert!(
            world.is_ready("/g/pool/x") && world.is_ready("/g/pool/y"),
            "{strategy:?}"
        );
    }
}

#[test]
fn a_manual_stop_start_or_restart_of_a_group_member_does_not_affect_the_other_members() {
    let mut world = across_nodes(Strategy::OneForAll);
    let before = numbers(&world, &["/g/a", "/g/c"]);
    world.stop("/g/b");
    world.start("/g/b");
    assert!(world.is_ready("/g/b"));
    world.restart("/g/b");
    assert!(world.is_ready("/g/b"));
    assert_eq!(numbers(&world, &["/g/a", "/g/c"]), before);
}

#[test]
fn a_member_that_an_operator_stopped_stays_down_when_its_group_restarts() {
    let mut world = across_nodes(Strategy::OneForAll);
    world.stop("/g/b");
    world.crash("/g/a", 1);
    world.advance(Duration::from_secs(1));
    assert!(world.is_ready("/g/a") && world.is_ready("/g/c"));
    assert_eq!(world.row("/g/b").state, State::Stopped);
}

#[test]
fn a_group_restart_starts_permanent_and_transient_children_again_but_no_temporary_ones() {
    let mut world = World::new(&["n1"]);
    let children = vec![
        permanent("a"),
        with_restart("b", Restart::Temporary),
        with_restart("c", Restart::Transient),
    ];
    world.apply(&group(Strategy::OneForAll, children));
    world.crash("/g/c", 0);
    world.settle();
    assert_eq!(
        world.row("/g/c").state,
        State::Finished,
        "a normal ending of a transient child restarts nothing"
    );
    assert!(world.is_ready("/g/a") && world.is_ready("/g/b"));
    world.crash("/g/a", 1);
    world.advance(Duration::from_secs(1));
    assert_eq!(world.row("/g/b").state, State::Finished);
    assert!(
        world.is_ready("/g/a") && world.is_ready("/g/c"),
        "the next generation is a fresh one"
    );
}

#[test]
fn a_temporary_member_that_crashes_restarts_nothing() {
    let mut world = World::new(&["n1"]);
    world.apply(&group(
        Strategy::OneForAll,
        vec![permanent("a"), with_restart("b", Restart::Temporary)],
    ));
    let before = numbers(&world, &["/g/a"]);
    world.crash("/g/b", 1);
    world.advance(Duration::from_secs(1));
    assert_eq!(numbers(&world, &["/g/a"]), before);
}

#[test]
fn a_group_that_stays_together_moves_as_one() {
    let mut world = World::new(&["n1", "n2"]);
    world.apply(&group(
        Strategy::OneForAll,
        vec![permanent("a"), permanent("b"), permanent("c")],
    ));
    let nodes = |world: &World| ALL.map(|path| world.row(path).node.expect("it runs").to_string());
    assert_eq!(nodes(&world), ["n1"; 3]);
    world.lose("n1");
    world.advance(Duration::from_secs(1));
    assert_eq!(nodes(&world), ["n2"; 3]);
}

#[test]
fn colocated_children_move_if_a_new_member_has_no_room_beside_them() {
    for strategy in [Strategy::OneForAll, Strategy::RestForOne, Strategy::OneForOne] {
        let together = |children| tree("g", |root| (root.strategy, root.colocate) = (strategy, true), children);
        let mut world = World::default();
        world.join("n1", 2, &["zone=a"]);
        world.join("n2", 9, &[]);
        let first = process("a", |_, spec| spec.place.prefer = ["zone=a".parse().unwrap()].into());
        world.apply(&together(vec![first.clone(), permanent("b")]));
        assert_eq!(world.node_of("/g/a").as_deref(), Some("n1"));
        world.apply(&together(vec![first, permanent("b"), permanent("c")]));
        world.advance(Duration::from_secs(60));
        assert!(
            ALL.iter().all(|path| world.is_ready(path)),
            "{strategy:?}: {:?}",
            world.row("/g/c")
        );
        assert!(ALL.iter().all(|path| world.node_of(path).as_deref() == Some("n2")));
        assert_eq!(world.row("/g").restart_rate, 0, "nobody pays for a move");
    }
}

fn nodes_of(world: &World) -> [Option<String>; 3] {
    ALL.map(|path| world.node_of(path).filter(|_| world.is_ready(path)))
}

fn all_on(node: &str) -> [Option<String>; 3] {
    [(); 3].map(|()| Some(node.to_owned()))
}

#[test]
fn colocated_children_move_if_one_requires_the_label_of_another_node() {
    for strategy in [Strategy::OneForAll, Strategy::RestForOne, Strategy::OneForOne] {
        let mut world = World::default();
        world.join("n1", 9, &[]);
        world.join("n2", 9, &["disk=ssd"]);
        let picky = process("b", |_, spec| spec.place.require = ["disk=ssd".parse().unwrap()].into());
        let of = |b| {
            tree(
                "g",
                |root| (root.strategy, root.colocate) = (strategy, true),
                vec![permanent("a"), b, permanent("c")],
            )
        };
        world.apply(&of(permanent("b")));
        assert_eq!(nodes_of(&world), all_on("n1"));
        world.apply(&of(picky));
        assert_eq!(nodes_of(&world), all_on("n2"), "{strategy:?}: {:?}", world.row("/g/b"));
    }
}

#[test]
fn colocated_children_move_if_the_slot_of_a_stopped_member_was_taken() {
    for strategy in [Strategy::OneForAll, Strategy::RestForOne, Strategy::OneForOne] {
        let mut world = World::default();
        world.join("n1", 3, &[]);
        let children = vec![permanent("a"), permanent("b"), permanent("c")];
        world.apply(&tree(
            "g",
            |root| (root.strategy, root.colocate) = (strategy, true),
            children,
        ));
        world.stop("/g/b");
        world.apply(&tree("t", |_| {}, vec![permanent("x")]));
        world.start("/g/b");
        let waiting = world.row("/g/b").waiting.expect("its room was taken");
        assert_eq!(waiting, "no node can take it: n1 has 0 of 3 slots free, 1 needed");
        world.join("n2", 2, &[]);
        world.settle();
        let waiting = world.row("/g/b").waiting.expect("n2 is too small");
        assert!(
            waiting.ends_with("n2 has 2 of 2 slots free, /g needs 3 as a whole"),
            "{waiting}"
        );
        world.join("n3", 3, &[]);
        world.settle();
        assert_eq!(nodes_of(&world), all_on("n3"), "{strategy:?}");
    }
}

#[test]
fn newly_colocated_children_gather_as_soon_as_one_node_has_room() {
    for strategy in [Strategy::OneForAll, Strategy::RestForOne, Strategy::OneForOne] {
        let of = |colocate| {
            let children = vec![permanent("a"), permanent("b"), permanent("c")];
            tree(
                "g",
                |root| (root.strategy, root.colocate) = (strategy, colocate),
                children,
            )
        };
        let mut world = World::default();
        for name in ["n1", "n2", "n3"] {
            world.join(name, 1, &[]);
        }
        world.apply(&of(false));
        assert_eq!(nodes_of(&world), ["n1", "n2", "n3"].map(|node| Some(node.to_owned())));
        world.apply(&of(true));
        let settled = |world: &World| report::settled(&world.sim.cluster, &path("/g")).expect("it exists");
        assert!(!settled(&world).whole, "it says that it is not what the spec wants");
        assert!(
            settled(&world).missing[0].contains("/g waits: a node that can take all of it"),
            "{:?}",
            settled(&world)
        );
        assert!(
            ALL.iter().all(|path| world.is_ready(path)),
            "nothing is stopped that has no place to go"
        );
        world.join("n4", 3, &[]);
        world.settle();
        assert_eq!(nodes_of(&world), all_on("n4"), "{strategy:?}");
        assert!(settled(&world).whole);
    }
}

#[test]
fn a_new_member_that_makes_its_group_move_starts_after_the_earlier_members_are_ready() {
    let of = |last: &[&str]| {
        let pool = nested("pool", |_, _| {}, vec![permanent("x"), permanent("y")]);
        group(
            Strategy::RestForOne,
            [pool].into_iter().chain(last.iter().map(|id| permanent(id))).collect(),
        )
    };
    let mut world = World::default();
    world.join("n1", 2, &[]);
    world.apply(&of(&[]));
    world.join("n2", 3, &[]);
    let told = world.sim.events.len();
    world.apply(&of(&["c"]));
    let story = story(&world, told);
    assert_eq!(story[..2], ["x ended", "y ended"]);
    assert_eq!(story[story.len() - 2..], ["c started", "c ready"], "{story:?}");
    assert!(
        ["/g/pool/x", "/g/pool/y", "/g/c"]
            .iter()
            .all(|path| world.node_of(path).as_deref() == Some("n2"))
    );
}

#[test]
fn colocated_children_wait_for_a_temporary_sibling_to_end_before_they_move() {
    let of = |children| tree("g", |root| root.colocate = true, children);
    let mut world = World::default();
    world.join("n1", 2, &[]);
    let job = || with_restart("b", Restart::Temporary);
    world.apply(&of(vec![permanent("a"), job()]));
    world.join("n2", 9, &[]);
    world.apply(&of(vec![permanent("a"), job(), permanent("c")]));
    assert!(world.is_ready("/g/a") && world.is_ready("/g/b"));
    let waiting = world.row("/g/c").waiting.expect("it waits for the end of b");
    assert!(
        waiting.contains("n2 can take all of /g once /g/b has ended, which is temporary"),
        "{waiting}"
    );
    world.crash("/g/b", 0);
    world.settle();
    assert!(
        ["/g/a", "/g/c"].iter().all(|path| world.is_ready(path)),
        "{:?}",
        world.row("/g/c")
    );
}

#[test]
fn a_colocated_group_waits_for_a_node_that_fits_all_members_and_gives_the_reason() {
    let mut world = World::default();
    world.join("n1", 2, &[]);
    world.join("n2", 2, &[]);
    let children = || vec![permanent("a"), permanent("b"), permanent("c")];
    world.apply(&group(Strategy::OneForAll, children()));
    assert_eq!(world.row("/g").state, State::Waiting);
    let waiting = world.row("/g").waiting.expect("it waits");
    assert!(
        waiting.contains("n1 has 2 of 2 slots free, /g needs 3 as a whole"),
        "{waiting}"
    );
    assert!(
        ALL.iter().all(|path| world.run(path).is_none()),
        "no member starts without the others"
    );
    world.join("n3", 3, &[]);
    world.settle();
    assert!(ALL.iter().all(|path| world.is_ready(path)));
}

#[test]
fn slots_are_reserved_for_members_that_start_later_in_their_group() {
    let mut world = World::default();
    world.join("n1", 2, &[]);
    world
        .change(Change::Apply(group(
            Strategy::OneForAll,
            vec![permanent("a"), permanent("b")],
        )))
        .unwrap();
    world
        .change(Change::Apply(tree("t", |_| {}, vec![permanent("x")])))
        .unwrap();
    assert_eq!(
        world.row("/t/x").state,
        State::Waiting,
        "the second slot is kept for /g/b"
    );
    world.settle();
    assert!(world.is_ready("/g/b"));
}

#[test]
fn a_restarted_group_keeps_its_nodes() {
    let mut world = across_nodes(Strategy::OneForAll);
    world.apply(&tree("t", |_| {}, vec![permanent("x")]));
    let nodes = |world: &World| ALL.map(|path| world.row(path).node.expect("it runs").to_string());
    let before = nodes(&world);
    world.crash("/g/c", 1);
    world.advance(Duration::from_secs(1));
    assert_eq!(nodes(&world), before);
}

#[test]
fn a_supervisor_in_a_group_is_ready_when_all_below_it_is() {
    let mut world = World::new(&["n1"]);
    let pool = nested("pool", |_, _| {}, vec![permanent("x"), permanent("y")]);
    world.apply(&group(Strategy::RestForOne, vec![permanent("a"), pool, permanent("c")]));
    assert_eq!(
        story(&world, 0),
        [
            "a started",
            "a ready",
            "x started",
            "x ready",
            "y started",
            "y ready",
            "c started",
            "c ready"
        ]
    );
    let told = world.sim.events.len();
    world.crash("/g/pool/x", 1);
    world.advance(Duration::from_secs(1));
    assert_eq!(
        story(&world, told),
        ["x ended", "x started", "x ready"],
        "what is below a member is its own affair"
    );
}

#[test]
fn an_escalating_supervisor_in_a_group_triggers_a_restart_of_that_group() {
    let mut world = World::new(&["n1"]);
    let pool = nested("pool", |_, spec| spec.intensity = budget(0, 10), vec![permanent("x")]);
    world.apply(&group(Strategy::RestForOne, vec![permanent("a"), pool, permanent("c")]));
    let (told, before) = (world.sim.events.len(), numbers(&world, &["/g/a"]));
    world.crash("/g/pool/x", 1);
    world.advance(Duration::from_secs(1));
    assert_eq!(
        story(&world, told),
        ["x ended", "c ended", "x started", "x ready", "c started", "c ready"]
    );
    assert_eq!(numbers(&world, &["/g/a"]), before);
    assert_eq!(world.row("/g").restart_rate, 1);
}

#[test]
fn a_leaving_node_stops_its_group_in_reverse_order_and_the_group_starts_elsewhere() {
    let mut world = World::new(&["n1", "n2"]);
    world.apply(&group(
        Strategy::OneForAll,
        vec![permanent("a"), permanent("b"), permanent("c")],
    ));
    let told = world.sim.events.len();
    world.leave("n1");
    world.advance(Duration::from_secs(1));
    assert_eq!(
        story(&world, told),
        [
            "c ended",
            "b ended",
            "a ended",
            "a started",
            "a ready",
            "b started",
            "b ready",
            "c started",
            "c ready"
        ]
    );
    assert_eq!(
        world.last("/g/b").cause.message,
        "stopped by the shutdown of its node (SIGTERM)"
    );
    assert_eq!(
        world.row("/g/a").node.map(|node| node.to_string()).as_deref(),
        Some("n2")
    );
    assert_eq!(world.row("/g").restart_rate, 0);
}

#[test]
fn a_group_moves_to_another_node_if_a_member_cannot_be_started() {
    let mut world = World::new(&["n1", "n2"]);
    world
        .change(Change::Apply(group(
            Strategy::OneForAll,
            vec![permanent("a"), permanent("b")],
        )))
        .unwrap();
    world.advance_to_assigned("/g/b");
    world.exit("/g/b", ExitHow::StartFailed("no such program".into()), Some(""));
    world.advance(Duration::from_secs(1));
    let nodes = ["/g/a", "/g/b"].map(|path| world.row(path).node.expect("it runs").to_string());
    assert_eq!(nodes, ["n2", "n2"]);
    assert_eq!(world.row("/g").restart_rate, 0, "the node paid");
}

#[test]
fn a_change_to_one_for_one_starts_the_members_that_were_waiting() {
    let mut world = World::new(&["n1"]);
    let children = || vec![permanent("a"), permanent("b"), permanent("c")];
    world
        .change(Change::Apply(group(Strategy::OneForAll, children())))
        .unwrap();
    assert!(world.run("/g/b").is_none());
    world
        .change(Change::Apply(group(Strategy::OneForOne, children())))
        .unwrap();
    assert!(ALL.iter().all(|path| world.run(path).is_some()));
}
