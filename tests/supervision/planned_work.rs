//! Tests drains, restarts, rebalancing and updates of workers that are slow to start.

use std::collections::BTreeSet;

use pando_protocol::cause::ExitHow;
use pando_protocol::deploy::{MoveGoal, PlannedChange};
use pando_protocol::message::Change;
use pando_protocol::spec::{Signal, TreeSpec};
use pando_rules_harness::rules::specs::{ms, path, written};
use pando_rules_harness::rules::world::World;
use pando_supervision::desired::Local;
use pando_supervision::placement::balance;
use pando_supervision::{Command, report};

const START_MS: u64 = 12_000;
/// A run of this version ends after `START_MS` without having been ready.
const BROKEN: &str = "broken";
const FILE: &str =
    "files = [{ to = 'app', sha256 = 'ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad' }]";

fn web(version: &str, count: u32, keys: &str) -> TreeSpec {
    written(
        "name = 't'",
        &[(
            "web",
            &format!("count = {count}\nready.notify = true\nenv.V = '{version}'\n{keys}"),
        )],
    )
}

fn cluster(nodes: &[&str], spec: &TreeSpec) -> World {
    let mut world = World::default();
    nodes.iter().for_each(|node| world.join(node, 100, &[]));
    world.apply(spec);
    world.advance(ms(60_000));
    world
}

/// The node and the version of each worker that serves.
fn serving(world: &World) -> Vec<String> {
    let cluster = &world.sim.cluster;
    let workers = cluster
        .members
        .keys()
        .filter(|member| member.parent() == Some(path("/t/web")));
    let shown = |at| {
        Some(format!(
            "{}:{}",
            cluster.healthy_run(at)?.node,
            cluster.process(at)?.spec.env["V"]
        ))
    };
    workers.filter_map(shown).collect()
}

/// Lets seconds pass with slow workers, and returns the lowest number that served.
fn fewest_serving(world: &mut World, seconds: u64) -> usize {
    let mut fewest = serving(world).len();
    for _ in 0..seconds * 2 {
        world.sim.now += ms(500);
        world.command(Command::Tick);
        for node in world.sim.runners.clone().keys() {
            let sim = &mut world.sim;
            sim.runners.get_mut(node).unwrap().is_slow = true;
            sim.act(node).unwrap();
            sim.start_due(node).unwrap();
            let runner = sim.runners.get_mut(node).unwrap();
            for run in runner.in_state(Local::Stopping) {
                runner.exit(run, ExitHow::Signal(Signal::TERM), Some(""), sim.now, &mut sim.copies);
            }
            for run in runner.in_state(Local::Running) {
                let local = &runner.runs[&run];
                if local.ready.is_none() && local.started + ms(START_MS) <= sim.now {
                    match sim
                        .cluster
                        .process(&local.path)
                        .is_some_and(|one| one.spec.env["V"] == BROKEN)
                    {
                        true => runner.exit(run, ExitHow::Unready(ms(START_MS)), Some(""), sim.now, &mut sim.copies),
                        false => runner.ready(run, sim.now),
                    }
                }
            }
            while world.sim.deliver_one(node).unwrap() {
                fewest = fewest.min(serving(world).len());
            }
        }
        fewest = fewest.min(serving(world).len());
    }
    fewest
}

fn drain(world: &mut World, node: &str) {
    world.change(Change::Drain(node.parse().unwrap())).unwrap();
}

fn is_whole(world: &World) -> bool {
    report::settled(&world.sim.cluster, &path("/t")).unwrap().whole
}

#[test]
fn the_workers_of_a_pool_prefer_different_nodes_although_one_node_is_emptier() {
    let mut world = cluster(&["n1", "n2"], &written("name = 'other'", &[("w", "count = 4")]));
    world.join("n3", 100, &[]);
    world.apply(&web("a", 2, ""));
    assert_eq!(BTreeSet::from_iter(serving(&world)).len(), 2);
}

#[test]
fn a_drain_moves_one_worker_at_a_time_even_without_the_key_update() {
    let mut world = cluster(&["n1"], &web("a", 3, ""));
    world.join("n2", 100, &[]);
    drain(&mut world, "n1");
    assert_eq!(fewest_serving(&mut world, 5), 2);
    let waiting: String = (0..3)
        .filter_map(|index| world.row(&format!("/t/web/{index}")).waiting)
        .collect();
    assert!(waiting.contains("leave n1, which is drained"), "{waiting}");
    assert_eq!(
        (fewest_serving(&mut world, 60), serving(&world)),
        (2, vec!["n2:a".to_owned(); 3])
    );
}

#[test]
fn two_drains_and_an_update_share_one_limit() {
    let mut world = cluster(&["n1", "n2"], &web("a", 2, "update = {}"));
    world.join("n3", 100, &[]);
    world.change(Change::Apply(web("b", 2, "update = {}"))).unwrap();
    drain(&mut world, "n1");
    drain(&mut world, "n2");
    assert_eq!(
        (fewest_serving(&mut world, 120), serving(&world)),
        (1, vec!["n3:b".to_owned(); 2])
    );
    assert!(is_whole(&world));
}

#[test]
fn a_pool_restarts_one_by_one_unless_it_has_update_false() {
    for (keys, fewest) in [
        ("", 2),
        ("update.at_once = 2", 1),
        ("update.extra = 1", 3),
        ("update = false", 0),
    ] {
        let mut world = cluster(&["n1", "n2"], &web("a", 3, keys));
        world.change(Change::Restart(path("/t/web"))).unwrap();
        assert_eq!(
            (fewest_serving(&mut world, 120), serving(&world).len()),
            (fewest, 3),
            "{keys}"
        );
        assert!(
            (0..3).all(|index| world.history(&format!("/t/web/{index}")).len() == 1),
            "{keys}"
        );
    }
}

#[test]
fn a_rebalance_moves_workers_one_by_one_to_nodes_that_have_joined() {
    let mut world = cluster(&["n1"], &web("a", 3, ""));
    ["n2", "n3"].iter().for_each(|node| world.join(node, 100, &[]));
    let moves = |world: &World| balance::moves(&world.sim.cluster, &MoveGoal::Rebalance(None));
    world
        .change(Change::Planned(PlannedChange::Move(moves(&world))))
        .unwrap();
    assert_eq!(fewest_serving(&mut world, 60), 2);
    assert_eq!((BTreeSet::from_iter(serving(&world)).len(), moves(&world)), (3, vec![]));
}

#[test]
fn a_pool_of_one_with_a_spare_worker_is_updated_and_drained_without_a_gap() {
    let mut world = cluster(&["n1", "n2"], &web("a", 1, "update.extra = 1"));
    world.change(Change::Apply(web("b", 1, "update.extra = 1"))).unwrap();
    assert_eq!(fewest_serving(&mut world, 60), 1);
    let node = world.node_of("/t/web/0").unwrap();
    assert_eq!(serving(&world), [format!("{node}:b")]);
    drain(&mut world, &node);
    assert_eq!(
        (fewest_serving(&mut world, 60), serving(&world).len(), is_whole(&world)),
        (1, 1, true)
    );
    assert_ne!(world.node_of("/t/web/0"), Some(node));
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow; runs with --profile optimized")]
fn no_spare_worker_outlives_a_pool_that_shrinks_during_its_update() {
    for (seconds, count) in [(5, 1), (30, 1), (30, 2), (60, 1)] {
        let mut world = cluster(&["n1", "n2"], &web("a", 3, "update.extra = 1"));
        world.change(Change::Apply(web("b", 3, "update.extra = 1"))).unwrap();
        fewest_serving(&mut world, seconds);
        assert!(world.node_of("/t/web/3").is_some(), "after {seconds} s");
        world
            .change(Change::Scale {
                pool: path("/t/web"),
                count,
            })
            .unwrap();
        fewest_serving(&mut world, 120);
        assert_eq!(
            (serving(&world).len(), is_whole(&world)),
            (count as usize, true),
            "after {seconds} s"
        );
    }
}

#[test]
fn with_update_extra_a_version_that_never_becomes_ready_stops_no_old_worker() {
    for keys in ["update.extra = 1", "update = { extra = 1, otherwise = 'revert' }"] {
        let mut world = cluster(&["n1", "n2"], &web("a", 1, keys));
        let before = serving(&world);
        world.change(Change::Apply(web(BROKEN, 1, keys))).unwrap();
        assert_eq!((fewest_serving(&mut world, 60), serving(&world)), (1, before), "{keys}");
        let settled = report::settled(&world.sim.cluster, &path("/t")).unwrap();
        assert!(
            settled.stuck.or(settled.reverted).is_some() && world.history("/t/web/0").is_empty(),
            "{keys}"
        );
    }
}

#[test]
fn an_update_fails_after_three_runs_that_never_became_ready() {
    let keys = "update.otherwise = 'revert'";
    let mut world = cluster(&["n1"], &web("a", 1, keys));
    world.change(Change::Apply(web(BROKEN, 1, keys))).unwrap();
    fewest_serving(&mut world, 60);
    let reverted = report::settled(&world.sim.cluster, &path("/t"))
        .unwrap()
        .reverted
        .unwrap();
    assert!(serving(&world) == ["n1:a"] && reverted.contains("3 "), "{reverted}");
}

#[test]
fn a_worker_leaves_a_drained_node_only_when_its_files_have_arrived() {
    let mut world = cluster(&["n1"], &web("a", 1, FILE));
    world.join("n2", 100, &[]);
    drain(&mut world, "n1");
    let answer = |world: &mut World, problem: Option<&str>| {
        let wish = report::turns::file_wishes(&world.sim.cluster).remove(0);
        let problem = problem.map(String::from);
        world
            .change(Change::Planned(PlannedChange::FilesFetched {
                node: wish.node,
                runs: wish.runs,
                problem,
            }))
            .unwrap();
        world.advance(ms(60_000));
        serving(world)
    };
    assert_eq!(answer(&mut world, Some("the server is gone")), ["n1:a"]);
    assert!(world.row("/t/web/0").waiting.unwrap().contains("the server is gone"));
    assert_eq!(answer(&mut world, None), ["n2:a"]);
}

#[test]
fn a_child_stays_on_a_drained_node_while_its_dependency_is_not_ready() {
    let mut world = cluster(&["n1"], &written("name = 't'", &[("db", ""), ("app", "after = 'db'")]));
    world.join("n2", 100, &[]);
    world.stop("/t/db");
    drain(&mut world, "n1");
    world.advance(ms(60_000));
    assert!(world.is_ready("/t/app") && world.row("/t/app").waiting.unwrap().contains("/t/db"));
    world.start("/t/db");
    world.advance(ms(60_000));
    assert_eq!(world.node_of("/t/app").as_deref(), Some("n2"));
}

#[test]
fn a_dependent_stops_before_what_it_depends_on() {
    for change in [Change::Stop(path("/t")), Change::Drain("n1".parse().unwrap())] {
        let mut world = cluster(&["n1"], &written("name = 't'", &[("app", "after = 'db'"), ("db", "")]));
        world.join("n2", 100, &[]);
        world.change(change).unwrap();
        assert_eq!(
            ["/t/app", "/t/db"].map(|child| world.run(child).unwrap().stopping.is_some()),
            [true, false]
        );
        world.advance(ms(60_000));
        assert!(
            ["/t/app", "/t/db"]
                .iter()
                .all(|child| world.node_of(child).as_deref() != Some("n1"))
        );
    }
}

#[test]
fn an_old_worker_restarts_although_the_migration_of_the_new_version_has_failed() {
    let spec = |version: &str| {
        let migrate = format!("restart = 'transient'\nenv.V = '{version}'\nready.notify = true\nwhen_spent = 'hold'");
        let web = format!("count = 2\nenv.V = '{version}'\nafter = 'migrate'\nupdate = {{}}");
        written("name = 't'", &[("migrate", &migrate), ("web", &web)])
    };
    let mut world = cluster(&["n1"], &spec("a"));
    world.crash("/t/migrate", 0);
    world.change(Change::Apply(spec(BROKEN))).unwrap();
    fewest_serving(&mut world, 5);
    world.crash("/t/web/1", 1);
    fewest_serving(&mut world, 20);
    assert_eq!(serving(&world), ["n1:a"; 2]);
}

#[test]
fn a_pool_with_count_every_node_has_one_worker_on_each_available_node_that_matches_its_place() {
    let spec = written(
        "name = 't'",
        &[("web", "count = 'every_node'\nenv.V = 'a'\nplace.require = ['zone=a']")],
    );
    let mut world = cluster(&["n1"], &spec);
    ["n2", "n3", "n4"]
        .iter()
        .for_each(|node| world.join(node, 100, &["zone=a"]));
    world.settle();
    assert_eq!(serving(&world), ["n2:a", "n3:a", "n4:a"]);
    drain(&mut world, "n2");
    world.lose("n3");
    world.advance(ms(5_000));
    assert_eq!((serving(&world), is_whole(&world)), (vec!["n4:a".to_owned()], true));
    world.rejoin("n3");
    world.advance(ms(5_000));
    assert_eq!(serving(&world), ["n3:a", "n4:a"]);
}

#[test]
fn a_drain_does_not_stop_a_worker_while_another_worker_of_its_pool_is_unreachable() {
    let mut world = cluster(&["n1", "n2"], &web("a", 2, "on_disconnect = 'keep'"));
    world.join("n3", 100, &[]);
    world
        .sim
        .lose(&"n1".parse().unwrap(), pando_supervision::EndProof::Lease)
        .unwrap();
    drain(&mut world, "n2");
    world.advance(ms(60_000));
    assert_eq!(serving(&world), ["n2:a"]);
}

#[test]
fn a_drain_tries_another_node_if_the_first_cannot_get_the_files() {
    let mut world = cluster(&["n1"], &written("name = 't'", &[("app", FILE)]));
    ["n2", "n3"].iter().for_each(|node| world.join(node, 100, &[]));
    drain(&mut world, "n1");
    for problem in [Some("its disk is full".to_owned()), None] {
        let wish = report::turns::file_wishes(&world.sim.cluster).remove(0);
        world
            .change(Change::Planned(PlannedChange::FilesFetched {
                node: wish.node,
                runs: wish.runs,
                problem,
            }))
            .unwrap();
    }
    world.settle();
    assert_eq!(world.node_of("/t/app").as_deref(), Some("n3"));
}

#[test]
fn a_stopped_child_on_every_node_stays_stopped_when_its_node_returns() {
    let mut world = cluster(
        &["n1", "n2"],
        &written("name = 't'", &[("web", "count = 'every_node'\nenv.V = 'a'")]),
    );
    world.stop("/t/web/n2");
    world.lose("n2");
    world.rejoin("n2");
    world.advance(ms(5_000));
    assert_eq!(serving(&world), ["n1:a"]);
}

#[test]
fn a_child_on_every_node_ends_on_a_drained_node_only_after_its_dependents() {
    let spec = written(
        "name = 't'",
        &[("proxy", "count = 'every_node'"), ("app", "after = 'proxy'")],
    );
    let mut world = cluster(&["n1"], &spec);
    drain(&mut world, "n1");
    world.advance(ms(60_000));
    assert!(world.is_ready("/t/proxy/n1") && world.is_ready("/t/app"));
    world.join("n2", 100, &[]);
    world.advance(ms(60_000));
    assert_eq!(world.node_of("/t/app").as_deref(), Some("n2"));
    assert!(world.sim.cluster.member(&path("/t/proxy/n1")).is_none());
}

#[test]
fn a_node_that_joins_during_a_halted_update_gets_the_old_version() {
    let spec = |version: &str| {
        let keys = format!("count = 'every_node'\nready.notify = true\nenv.V = '{version}'\nupdate = {{}}");
        written("name = 't'", &[("web", &keys)])
    };
    let mut world = cluster(&["n1", "n2"], &spec("a"));
    world.change(Change::Apply(spec(BROKEN))).unwrap();
    fewest_serving(&mut world, 60);
    world.join("n3", 100, &[]);
    fewest_serving(&mut world, 20);
    assert_eq!(serving(&world), ["n2:a", "n3:a"]);
    world.change(Change::Apply(spec("b"))).unwrap();
    fewest_serving(&mut world, 120);
    assert_eq!(serving(&world), ["n1:b", "n2:b", "n3:b"]);
}

#[test]
fn a_spare_worker_of_the_old_version_does_not_wait_for_a_dependency_of_the_new_one() {
    let mut world = cluster(&["n1"], &web("a", 1, "update.extra = 1"));
    let new = format!("count = 1\nready.notify = true\nenv.V = '{BROKEN}'\nupdate.extra = 1\nafter = 'cache'");
    world
        .change(Change::Apply(written(
            "name = 't'",
            &[("cache", "env.V = 'a'"), ("web", &new)],
        )))
        .unwrap();
    fewest_serving(&mut world, 60);
    world.stop("/t/cache");
    world.join("n2", 100, &[]);
    drain(&mut world, "n1");
    assert_eq!(
        (fewest_serving(&mut world, 60), serving(&world)),
        (1, vec!["n2:a".to_owned()])
    );
}
