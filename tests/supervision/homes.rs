//! Tests children that only one node may run.

use pando_protocol::cause::ExitHow;
use pando_protocol::deploy::{MoveGoal, NewHome, PlannedChange};
use pando_protocol::message::Change;
use pando_protocol::spec::{FolderMarker, TreeSpec};
use pando_rules_harness::rules::replay::restore;
use pando_rules_harness::rules::specs::{ms, path, written};
use pando_rules_harness::rules::world::World;
use pando_supervision::nodes::desired::{Assignment, assignment};
use pando_supervision::placement::balance;
use pando_supervision::report;

const DB: &str = "/t/db";
const STAY: &str = "place.stay = true";

fn spec(keys: &str) -> TreeSpec {
    written("name = 't'", &[("db", keys)])
}

fn nodes() -> World {
    let mut world = World::default();
    ["n1", "n2", "n3"]
        .into_iter()
        .for_each(|node| world.join(node, 10, &[&format!("host={node}")]));
    world
}

fn with(spec: &TreeSpec) -> World {
    let mut world = nodes();
    world.apply(spec);
    world
}

fn change(world: &mut World, change: Change) -> Result<(), String> {
    world.change(change).map_err(|refusal| refusal.to_string())?;
    world.advance(ms(5_000));
    Ok(())
}

fn drain(world: &mut World, node: &str) {
    change(world, Change::Drain(node.parse().unwrap())).unwrap();
}

fn rehome(world: &mut World, to: NewHome) -> Result<(), String> {
    change(world, Change::Planned(PlannedChange::Rehome(path(DB), to)))
}

/// The node of a child after a while, or an empty text.
fn node_of(world: &mut World, child: &str) -> String {
    world.advance(ms(60_000));
    assert!(restore(&world.sim.cluster).unwrap() == world.sim.cluster);
    world.node_of(child).unwrap_or_default()
}

pub fn marker(world: &World) -> FolderMarker {
    let Some(Assignment::Run(wanted)) = assignment(&world.sim.cluster, &path(DB)) else {
        panic!("it has no run")
    };
    wanted.spec.place.marker.unwrap()
}

#[test]
fn a_child_with_place_stay_waits_for_its_node_and_expects_the_marker_file_in_its_folder() {
    for keys in [
        "",
        "on_disconnect = 'keep'",
        "on_disconnect = 'continue'",
        "update = {}",
    ] {
        let mut world = with(&spec(&format!("{STAY}\n{keys}")));
        let FolderMarker::Write(number) = marker(&world) else {
            panic!("there is no marker yet")
        };
        world.apply(&spec(&format!("{STAY}\n{keys}\nenv.V = 2\nplace.prefer = ['host=n2']")));
        world.restart("/t");
        assert_eq!(node_of(&mut world, DB), "n1");
        assert_eq!(balance::moves(&world.sim.cluster, &MoveGoal::Rebalance(None)), []);
        for go in [World::lose, World::leave] {
            go(&mut world, "n1");
            assert_eq!(node_of(&mut world, DB), "");
            assert_eq!(world.row(DB).waiting.unwrap(), "it stays on n1, which is down");
            world.rejoin("n1");
            assert_eq!(
                (node_of(&mut world, DB).as_str(), marker(&world)),
                ("n1", FolderMarker::Expect(number))
            );
        }
    }
}

#[test]
fn each_worker_of_a_pool_with_place_stay_waits_for_its_own_node() {
    let mut world = with(&spec("count = 3\nplace.stay = true"));
    ["n1", "n2", "n3"].into_iter().for_each(|node| world.lose(node));
    ["n3", "n2"].into_iter().for_each(|node| world.rejoin(node));
    assert_eq!(
        ["/t/db/0", "/t/db/1", "/t/db/2"].map(|worker| node_of(&mut world, worker)),
        ["", "n2", "n3"]
    );
}

#[test]
fn place_stay_ties_an_existing_child_to_its_last_node_until_the_key_is_removed() {
    for is_stopped in [false, true] {
        let mut world = with(&spec("place.node = 'n3'"));
        if is_stopped {
            world.stop(DB);
        }
        world.apply(&spec(STAY));
        world.start(DB);
        world.restart("/t");
        assert_eq!(node_of(&mut world, DB), "n3");
        assert!(matches!(marker(&world), FolderMarker::Expect(_)));
        for keys in ["place.node = 'n1'", "place.require = ['host=n1']", "count = 2"] {
            let refusal = change(&mut world, Change::Apply(spec(&format!("{STAY}\n{keys}")))).unwrap_err();
            assert!(refusal.contains("on n3"), "{refusal}");
        }
        world.apply(&spec("place.node = 'n2'"));
        assert_eq!(node_of(&mut world, DB), "n2");
    }
}

#[test]
fn a_first_run_ties_a_child_to_its_node_unless_it_certainly_never_started() {
    for is_lost in [false, true] {
        let mut world = nodes();
        world.change(Change::Apply(spec(STAY))).unwrap();
        if is_lost {
            world.lose("n1");
        } else {
            world.sim.act(&"n1".parse().unwrap()).unwrap();
            world.exit(DB, ExitHow::StartFailed("no such program".into()), None);
        }
        assert_eq!(node_of(&mut world, DB), if is_lost { "" } else { "n2" });
    }
}

#[test]
fn only_an_operator_can_move_a_child_with_place_stay() {
    let mut world = with(&spec(STAY));
    let first = marker(&world);
    assert!(rehome(&mut world, NewHome::Any).unwrap_err().contains("pando stop"));
    world.lose("n1");
    change(&mut world, Change::RemoveNode("n1".parse().unwrap())).unwrap();
    assert_eq!(
        world.row(DB).waiting.unwrap(),
        "it stays on n1, which is not a node of this cluster"
    );
    assert!(rehome(&mut world, NewHome::Same).is_err());
    rehome(&mut world, NewHome::Node("n3".parse().unwrap())).unwrap();
    assert!(node_of(&mut world, DB) == "n3" && marker(&world) != first);
    world.lose("n3");
    rehome(&mut world, NewHome::Any).unwrap();
    assert_eq!(node_of(&mut world, DB), "n2");
}

#[test]
fn a_child_with_place_stay_can_be_colocated_on_another_node_only_after_rehome_releases_it() {
    let children = [("app", STAY), ("db", STAY)];
    let mut world = with(&written("name = 't'", &children));
    assert_ne!(world.node_of("/t/app"), world.node_of(DB));
    let colocate = Change::Apply(written("name = 't'\ncolocate = true", &children));
    world.stop(DB);
    assert!(
        change(&mut world, colocate.clone())
            .unwrap_err()
            .contains("stays elsewhere")
    );

    rehome(&mut world, NewHome::Any).unwrap();
    let named = [("app", STAY), ("db", "place = { stay = true, node = 'n3' }")];
    let apart = Change::Apply(written("name = 't'\ncolocate = true", &named));
    assert!(change(&mut world, apart).unwrap_err().contains("stays elsewhere"));
    change(&mut world, colocate).unwrap();
    world.start(DB);
    assert_eq!(Some(node_of(&mut world, DB)), world.node_of("/t/app"));
}

#[test]
fn the_refusal_of_a_spec_names_the_node_to_which_a_child_was_rehomed() {
    let mut world = with(&spec(STAY));
    assert_eq!(node_of(&mut world, DB), "n1");
    world.stop(DB);
    rehome(&mut world, NewHome::Node("n3".parse().unwrap())).unwrap();
    let refusal = change(&mut world, Change::Apply(spec(&format!("{STAY}\ncount = 2")))).unwrap_err();
    assert!(refusal.contains("stays with its folder on n3"), "{refusal}");
}

#[test]
fn pinned_children_and_their_group_start_again_on_their_drained_node() {
    for keys in [
        "place = { stay = true, prefer = ['host=n1'] }",
        "place.node = 'n1'",
        "place.require = ['host=n1']",
    ] {
        for root in ["", "colocate = true", "strategy = 'one_for_all'"] {
            let mut world = with(&written(
                &format!("name = 't'\n{root}"),
                &[("app", "place.prefer = ['host=n1']"), ("db", keys)],
            ));
            drain(&mut world, "n1");
            let staying = report::staying_runs(&world.sim.cluster, &"n1".parse().unwrap());
            assert_eq!(staying.len(), if root.is_empty() { 1 } else { 2 });
            world.leave("n1");
            world.rejoin("n1");
            assert_eq!(node_of(&mut world, DB), "n1", "{keys} {root}");
            world.stop("/t");
            world.start("/t");
            assert_eq!(node_of(&mut world, DB), "n1", "{keys} {root}");
            assert!(world.is_ready("/t/app"));
        }
    }
}

#[test]
fn a_kept_child_waits_for_its_node_to_return_from_an_upgrade_unless_the_node_is_drained() {
    for returns in [true, false] {
        let mut world = with(&spec("on_disconnect = 'keep'"));
        change(
            &mut world,
            Change::Planned(PlannedChange::ExpectReturn("n1".parse().unwrap())),
        )
        .unwrap();
        world.leave("n1");
        assert_eq!(node_of(&mut world, DB), "");
        if returns {
            world.rejoin("n1");
            assert_eq!(node_of(&mut world, DB), "n1");
            world.lose("n1");
        } else {
            drain(&mut world, "n1");
        }
        assert_eq!(node_of(&mut world, DB), "n2");
    }
}

#[test]
fn the_extra_worker_of_a_drain_does_not_cause_two_workers_to_share_a_node() {
    for keys in ["", "place.spread = 'host'"] {
        let mut world = with(&spec(&format!("count = 2\nupdate.extra = 1\n{keys}")));
        drain(&mut world, "n2");
        assert_eq!(
            ["/t/db/0", "/t/db/1"].map(|worker| node_of(&mut world, worker)),
            ["n1", "n3"]
        );
    }
}

#[test]
fn a_drain_starts_an_extra_worker_even_if_the_migration_job_of_the_new_version_has_failed() {
    let release = |version: u32| {
        written(
            &format!("name = 't'\nenv.V = {version}"),
            &[
                ("job", "job = true\nretries = 0"),
                ("web", "count = 1\nafter = 'job'\nupdate.extra = 1"),
            ],
        )
    };
    let mut world = with(&release(1));
    for (code, version) in [(0, 2), (1, 3)] {
        world.crash("/t/job", code);
        let node = node_of(&mut world, "/t/web/0");
        if code == 1 {
            drain(&mut world, &node);
            assert!(node_of(&mut world, "/t/web/0") != node && world.is_ready("/t/web/0"));
        }
        world.apply(&release(version));
    }
    world.crash("/t/job", 0);
    assert_eq!(node_of(&mut world, "/t/web/1"), "");
    assert_eq!(world.sim.cluster.process(&path("/t/web/0")).unwrap().spec.env["V"], "3");
}

#[test]
fn adding_place_stay_ties_a_child_to_the_node_of_its_last_process_and_ignores_failed_starts() {
    let mut world = with(&spec("place.node = 'n3'"));
    world.stop(DB);
    world.apply(&spec(""));
    world.change(Change::Start(path(DB))).unwrap();
    world.sim.act(&"n1".parse().unwrap()).unwrap();
    world.exit(DB, ExitHow::StartFailed("no such program".into()), None);
    world.apply(&spec(STAY));
    assert_eq!(node_of(&mut world, DB), "n3");
}

#[test]
fn a_drain_waits_neither_for_the_dependency_of_a_pinned_child_nor_for_a_child_that_is_down() {
    let mut world = with(&written(
        "name = 't'",
        &[("cache", ""), ("db", "place.node = 'n1'\nafter = 'cache'")],
    ));
    drain(&mut world, "n1");
    assert_eq!(
        report::staying_runs(&world.sim.cluster, &"n1".parse().unwrap()).len(),
        2
    );
    world.leave("n1");
    assert_eq!(node_of(&mut world, "/t/cache"), "n2");
    assert_eq!(
        world.change(Change::Drain("n1".parse().unwrap())).unwrap().differences,
        []
    );
}

#[test]
fn a_kept_child_stops_waiting_for_the_upgrade_of_its_node_if_its_spec_names_another_node() {
    let mut world = with(&spec("on_disconnect = 'keep'"));
    change(
        &mut world,
        Change::Planned(PlannedChange::ExpectReturn("n1".parse().unwrap())),
    )
    .unwrap();
    world.apply(&spec("on_disconnect = 'keep'\nplace.node = 'n2'"));
    assert_eq!(node_of(&mut world, DB), "n2");
}

#[test]
fn a_worker_still_waiting_for_an_update_to_place_stay_can_be_rehomed_and_stays_on_its_next_node() {
    const LAST: &str = "/t/db/2";
    let pool = "count = 3\nupdate = { healthy_for = '1h', within = '2h' }";
    let mut world = with(&spec(pool));
    assert_eq!(node_of(&mut world, LAST), "n3");
    world.apply(&spec(&format!("{pool}\n{STAY}")));
    world.lose("n3");
    assert_eq!(node_of(&mut world, LAST), "");
    assert!(!world.sim.cluster.process(&path(LAST)).unwrap().spec.place.stay);

    let release = PlannedChange::Rehome(path(LAST), NewHome::Any);
    change(&mut world, Change::Planned(release)).unwrap();
    let next = node_of(&mut world, LAST);
    assert_ne!(next, "");
    world.lose(&next);
    assert_eq!(node_of(&mut world, LAST), "");
    world.rejoin(&next);
    assert_eq!(node_of(&mut world, LAST), next);
}

#[test]
fn a_worker_that_waits_for_its_update_is_not_tied_to_a_node_that_its_new_place_excludes() {
    const LAST: &str = "/t/db/2";
    let pool = "count = 3\nupdate = { healthy_for = '1h', within = '2h' }";
    let mut world = World::default();
    world.join("n1", 1, &["disk=ssd"]);
    world.apply(&spec(pool));
    world.apply(&spec(&format!("{pool}\n{STAY}\nplace.require = ['disk=ssd']")));
    world.join("n2", 1, &[]);
    assert_eq!(node_of(&mut world, LAST), "n2");
    assert!(world.sim.cluster.process(&path(LAST)).unwrap().home_folder().is_none());
}

#[test]
fn a_later_spec_does_not_undo_the_rehome_of_a_worker_that_waits_for_its_update() {
    const LAST: &str = "/t/db/2";
    let pool = "count = 3\nupdate = { healthy_for = '1h', within = '2h' }";
    let mut world = World::default();
    for node in ["n1", "n2", "n3"] {
        world.join(node, 1, &[]);
    }
    world.apply(&spec(pool));
    let home = node_of(&mut world, LAST);
    world.apply(&spec(&format!("{pool}\n{STAY}")));
    world.lose(&home);
    let release = PlannedChange::Rehome(path(LAST), NewHome::Any);
    change(&mut world, Change::Planned(release)).unwrap();
    assert_eq!(node_of(&mut world, LAST), "");

    world.apply(&spec(&format!("{pool}\n{STAY}\nenv.A = 'b'")));
    world.join("n4", 1, &[]);
    assert_eq!(node_of(&mut world, LAST), "n4");
}
