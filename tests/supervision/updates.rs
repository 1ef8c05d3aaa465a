//! Tests which children wait, restart, move or keep running if a running tree gets a new spec.

use std::sync::Arc;

use pando_protocol::message::{Change, Difference, DifferenceKind};
use pando_protocol::spec::{
    ChildSpec, ExitAction, ExitMatch, ExitRule, Intensity, OnDisconnect, Pool, ProcessSpec, Ready, Restart, Shutdown,
    Signal, Strategy, TreeSpec, Work,
};
use pando_protocol::view::State;
use pando_rules_harness::mail::story::Story;
use pando_rules_harness::rules::specs::{budget, ms, nested, path, permanent, process, tree};
use pando_rules_harness::rules::world::World;
use pando_supervision::parts::{from_parts, parts};
use pando_supervision::tree::specs::differences;
use pando_supervision::{EndProof, report};

fn plain(children: Vec<ChildSpec>) -> TreeSpec {
    tree("t", |_| {}, children)
}

fn pool(id: &str, count: u32, edit: impl FnOnce(&mut ProcessSpec)) -> ChildSpec {
    let child = process(id, |_, spec| edit(spec));
    let Work::Process(process) = child.work else {
        unreachable!()
    };
    ChildSpec {
        work: Work::Pool(Pool {
            count,
            intensity: Intensity::default(),
            process,
        }),
        ..child
    }
}

fn running(children: Vec<ChildSpec>) -> World {
    let mut world = World::new(&[]);
    world.join("n1", 10, &["zone=a"]);
    world.apply(&plain(children));
    world.join("n2", 10, &["zone=b"]);
    world
}

/// Applies a spec without letting the runners act, and checks that `diff` predicted the result.
fn begin(world: &mut World, children: Vec<ChildSpec>) -> Vec<Difference> {
    let spec = plain(children);
    let predicted = differences(&world.sim.cluster, &spec).unwrap();
    assert_eq!(
        world.change(Change::Apply(spec.clone())).unwrap().differences,
        predicted
    );
    assert_eq!(differences(&world.sim.cluster, &spec).unwrap(), []);
    predicted
}

fn kinds(found: &[Difference]) -> Vec<DifferenceKind> {
    found.iter().map(|one| one.what).collect()
}

#[test]
fn a_renamed_child_starts_after_the_old_one_has_ended() {
    let group = nested(
        "data",
        |_, group| group.strategy = Strategy::RestForOne,
        vec![permanent("db")],
    );
    for (new, at) in [
        (permanent("new"), "/t/new"),
        (group, "/t/data/db"),
        (pool("p", 2, |_| {}), "/t/p/1"),
    ] {
        let mut world = running(vec![permanent("db")]);
        let found = begin(&mut world, vec![new]);
        assert_eq!(found.last().unwrap().waits_for, Some(path("/t/db")));
        world.sim.cluster = from_parts(parts(&world.sim.cluster)).unwrap();
        _ = world.change(Change::Restart(path(at)));
        assert_eq!((world.run(at), world.row(at).state), (None, State::Waiting));
        let next = report::explain(&world.sim.cluster, &path(at)).unwrap().next;
        assert_eq!(next, "waits: the removed child /t/db must end first");
        world.settle();
        assert!(world.is_ready(at));
    }
}

#[test]
fn a_later_spec_waits_for_a_removed_child_on_a_silent_node_but_a_pool_may_grow() {
    let mut world = running(vec![
        process("old", |_, spec| spec.on_disconnect = OnDisconnect::Keep),
        pool("p", 1, |_| {}),
    ]);
    world.sim.lose(&"n1".parse().unwrap(), EndProof::Lease).unwrap();
    begin(&mut world, vec![pool("p", 1, |_| {})]);
    begin(&mut world, vec![pool("p", 2, |_| {}), permanent("new")]);
    world.advance(ms(60_000));
    assert!(world.is_ready("/t/p/1"));
    assert!(
        world
            .row("/t/new")
            .waiting
            .unwrap()
            .contains("`pando node remove n1 --dead`")
    );
    world.rejoin("n1");
    world.advance_to_run("/t/new");
}

#[test]
fn a_child_that_is_added_back_waits_for_the_one_that_it_replaces() {
    let mut world = running(vec![permanent("a")]);
    world.apply(&plain(vec![permanent("a"), permanent("b")]));
    world.silence("n2");
    begin(&mut world, vec![permanent("b")]);
    begin(&mut world, vec![permanent("a")]);
    world.settle();
    assert_eq!(world.row("/t/a").state, State::Waiting);
    world.lose("n2");
    world.advance_to_run("/t/a");
}

#[test]
fn keys_that_the_process_does_not_see_take_effect_without_a_restart() {
    let mut world = running(vec![permanent("a")]);
    let before = world.row("/t/a").incarnation;
    let edited = |grace| {
        process("a", |child, spec| {
            (child.restart, child.backoff.base) = (Restart::Transient, ms(20));
            (spec.shutdown, spec.stop_signal, spec.slots) = (Shutdown::Grace(ms(grace)), Signal(2), 3);
            (spec.intensity, spec.normal_exit) = (Some(budget(2, 60)), [3].into());
            spec.on_exit = vec![ExitRule {
                when: ExitMatch::Code(7),
                action: ExitAction::Stop,
            }];
            spec.ready = Ready::Notify { within: ms(1_000) };
            spec.place.require.insert("zone=a".parse().unwrap());
        })
    };
    assert_eq!(
        kinds(&begin(&mut world, vec![edited(1_000)])),
        [DifferenceKind::Changed]
    );
    world.settle();
    assert_eq!(
        (world.row("/t/a").incarnation, report::nodes(&world.sim.cluster)[0].used),
        (before, 3)
    );
    assert_eq!(
        world.run("/t/a").unwrap().stop,
        Some((Signal(2), Shutdown::Grace(ms(1_000))))
    );
    world.crash("/t/a", 3);
    begin(&mut world, vec![edited(2_000)]);
    assert_eq!(
        world.row("/t/a").state,
        State::Finished,
        "finished work is not done again"
    );
}

#[test]
fn a_stop_for_an_update_uses_the_longer_grace_period_and_the_stop_signal_of_the_old_spec() {
    let (short, long) = (Shutdown::Grace(ms(1_000)), Shutdown::Grace(ms(30_000)));
    for (old, new, longer) in [
        (short, long, long),
        (long, Shutdown::BrutalKill, long),
        (long, Shutdown::Infinity, Shutdown::Infinity),
    ] {
        let mut world = running(vec![pool("p", 2, |spec| spec.shutdown = old)]);
        begin(
            &mut world,
            vec![pool("p", 1, |spec| {
                (spec.shutdown, spec.stop_signal, spec.command.program) = (new, Signal(2), "other".into());
            })],
        );
        assert_eq!(
            ["/t/p/0", "/t/p/1"].map(|at| world.run(at).unwrap().stop),
            [Some((Signal::TERM, longer)); 2]
        );
    }
}

#[test]
fn a_new_place_moves_only_the_children_that_violate_it() {
    let mut world = running(vec![pool("p", 2, |_| {})]);
    let mut update = |edit: fn(&mut ProcessSpec)| {
        let found = kinds(&begin(&mut world, vec![pool("p", 2, edit)]));
        world.settle();
        (
            found,
            ["/t/p/0", "/t/p/1"].map(|at| format!("{} {}", world.node_of(at).unwrap(), world.history(at).len())),
        )
    };
    let (found, nodes_and_stops) = update(|spec| spec.place.spread = Some("zone".into()));
    assert_eq!(found, [DifferenceKind::Moved, DifferenceKind::Changed]);
    assert_eq!(nodes_and_stops, ["n2 1", "n1 0"]);
    let (found, nodes_and_stops) = update(|spec| _ = spec.place.require.insert("zone=b".parse().unwrap()));
    assert_eq!(found, [DifferenceKind::Changed, DifferenceKind::Moved]);
    assert_eq!(nodes_and_stops, ["n2 1", "n2 1"]);
}

#[test]
fn a_process_that_a_spec_turns_into_a_pool_ends_first_and_a_stopped_member_stays_stopped() {
    let mut world = running(vec![permanent("w")]);
    begin(&mut world, vec![pool("w", 2, |_| {})]);
    world
        .change(Change::Scale {
            pool: path("/t/w"),
            count: 3,
        })
        .unwrap();
    assert_eq!((world.row("/t/w").state, world.run("/t/w/0")), (State::Stopping, None));
    world.settle();
    assert_eq!(world.row("/t/w").alive, 3);
    world.stop("/t/w");
    world.apply(&plain(vec![permanent("w")]));
    assert_eq!(world.row("/t/w").state, State::Stopped);
    world.start("/t/w");
    assert!(world.run("/t/w").is_some());
}

#[test]
fn a_mailbox_keeps_its_messages_if_its_pool_becomes_one_worker_and_a_pool_again() {
    let mut story = Story::new(&["n1"], 2, |_| {});
    story.send(5);
    let mut single = story.sim.spec();
    let Work::Pool(pool) = &single.root.children[0].work else {
        unreachable!()
    };
    single.root.children[0].work = Work::Process(Arc::clone(&pool.process));
    story.change(Change::Apply(single)).unwrap();
    story.send(1);
    assert!(story.mailbox().workers.keys().eq([&path("/w/p")]) && story.mailbox().in_flight() > 0);
    story.set(|_| {});
    story.all_done();
    assert_eq!(
        (story.mailbox().counters.done, story.mailbox().counters.charged),
        (6, 0)
    );
}
