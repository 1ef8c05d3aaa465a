//! Tests children with `place.stay` that are removed and added again, and the warnings about their data.

use pando_protocol::cause::ExitHow;
use pando_protocol::deploy::{NewHome, PlannedChange};
use pando_protocol::left_data::LeftKind;
use pando_protocol::mail::Leftover;
use pando_protocol::message::{Change, Difference};
use pando_protocol::session::Observation;
use pando_protocol::spec::{FolderMarker, TreeSpec};
use pando_rules_harness::rules::replay::restore;
use pando_rules_harness::rules::specs::{ms, path, written};
use pando_rules_harness::rules::world::World;
use pando_supervision::tree::specs::differences;
use pando_supervision::{Command, EventKind, RULES, Stamp};

use super::backups::restored;
use super::homes::marker;

const DB: &str = "/t/db";
const STAY: &str = "place.stay = true";

fn spec(keys: &str) -> TreeSpec {
    written("name = 't'", &[("db", &format!("{STAY}\n{keys}"))])
}

fn without_stay(keys: &str) -> TreeSpec {
    written("name = 't'", &[("db", keys)])
}

/// The child has lost `place.stay` on n3, and runs on n1.
fn strayed() -> World {
    let mut world = on_n3(RULES);
    assert_eq!(apply(&mut world, without_stay("")), [LeftKind::Untied]);
    change(&mut world, Change::Drain("n3".parse().unwrap()));
    change(&mut world, Change::Undrain("n3".parse().unwrap()));
    assert_runs(&world, "n1", 0);
    world
}

fn returns_to_n3() -> LeftKind {
    LeftKind::ReturnsTo("n3".parse().unwrap())
}

/// The child has run on n3, which placement would choose last.
fn on_n3(rules: u32) -> World {
    let mut world = World::at_first_version();
    world.command(Command::RaiseRules(rules));
    world.sim.announces_versions = true;
    for node in ["n1", "n2", "n3"] {
        world.join(node, 200, &[&format!("host={node}")]);
    }
    world.apply(&spec("place.node = 'n3'"));
    world
}

fn deleted() -> World {
    let mut world = on_n3(RULES);
    assert_eq!(delete(&mut world), [LeftKind::Folder]);
    world
}

fn kinds(differences: Vec<Difference>) -> Vec<LeftKind> {
    differences
        .into_iter()
        .flat_map(|one| one.left)
        .map(|left| left.what)
        .collect()
}

fn change(world: &mut World, change: Change) -> Vec<LeftKind> {
    let changed = world.change(change).unwrap();
    world.advance(ms(60_000));
    assert!(restore(&world.sim.cluster).unwrap() == world.sim.cluster);
    kinds(changed.differences)
}

fn delete(world: &mut World) -> Vec<LeftKind> {
    change(world, Change::Delete("t".parse().unwrap()))
}

fn apply(world: &mut World, spec: TreeSpec) -> Vec<LeftKind> {
    let foreseen = kinds(differences(&world.sim.cluster, &spec).unwrap());
    assert_eq!(change(world, Change::Apply(spec)), foreseen);
    foreseen
}

fn prune(world: &mut World, node: &str) {
    let pruned = PlannedChange::FoldersPruned(node.parse().unwrap(), vec![path("/t")]);
    change(world, Change::Planned(pruned));
}

#[track_caller]
fn assert_runs(world: &World, node: &str, fresh_starts: usize) {
    assert_eq!(world.node_of(DB).as_deref(), Some(node), "{:?}", world.row(DB));
    assert_eq!(world.count(EventKind::ChildStartedAfresh, DB), fresh_starts);
}

pub fn story() -> Vec<(Stamp, Command)> {
    let mut world = deleted();
    prune(&mut world, "n2");
    assert_eq!(apply(&mut world, spec("")), []);
    assert_runs(&world, "n3", 0);
    let renamed = written("name = 't'", &[("postgres", STAY)]);
    assert_eq!(apply(&mut world, renamed), [LeftKind::Folder]);
    let revert = Change::Revert {
        tree: "t".parse().unwrap(),
        to: None,
        leftover: Leftover::Refuse,
    };
    assert_eq!(change(&mut world, revert), [LeftKind::Folder]);
    assert_runs(&world, "n3", 0);
    delete(&mut world);
    prune(&mut world, "n3");
    assert_eq!(apply(&mut world, spec("")), []);
    assert_runs(&world, "n1", 1);
    world.sim.log
}

#[test]
fn a_child_with_place_stay_that_is_removed_and_added_again_gets_its_old_folder_unless_it_was_pruned() {
    story();
}

#[test]
fn older_rules_do_not_remember_the_folder_of_a_removed_child() {
    let mut world = on_n3(8);
    assert_eq!(delete(&mut world), []);
    apply(&mut world, spec(""));
    assert_runs(&world, "n1", 0);
}

#[test]
fn a_child_that_is_added_again_waits_for_the_node_of_its_old_folder_unless_that_node_is_removed() {
    for (is_removed, is_back) in [(false, false), (true, false), (true, true)] {
        let mut world = deleted();
        world.lose("n3");
        if is_removed {
            change(&mut world, Change::RemoveNode("n3".parse().unwrap()));
        }
        if is_back {
            world.rejoin("n3");
        }
        apply(&mut world, spec(""));
        match (is_removed, is_back) {
            (false, _) => assert_eq!(world.row(DB).waiting.unwrap(), "it stays on n3, which is down"),
            (true, false) => assert_runs(&world, "n1", 1),
            (true, true) => assert_runs(&world, "n3", 0),
        }
    }
}

#[test]
fn a_child_that_is_added_again_gets_a_new_folder_if_its_place_excludes_the_node_of_the_old_one() {
    let colocated = written(
        "name = 't'\ncolocate = true",
        &[("db", STAY), ("app", "place.node = 'n2'")],
    );
    for spec in [
        spec("place.node = 'n2'"),
        spec("place.require = ['host=n2']"),
        colocated,
    ] {
        let mut world = deleted();
        assert_eq!(apply(&mut world, spec), [LeftKind::NoReturn]);
        assert_runs(&world, "n2", 1);
    }
}

#[test]
fn a_spec_that_never_runs_leaves_the_remembered_folder_unchanged() {
    for node in ["typo", "n2"] {
        let mut world = deleted();
        world
            .change(Change::Apply(spec(&format!("place.require = ['host={node}']"))))
            .unwrap();
        if node == "n2" {
            world.exit(DB, ExitHow::StartFailed("no such program".into()), None);
        }
        apply(&mut world, spec("env.V = 2"));
        assert_runs(&world, "n3", 0);
    }
}

#[test]
fn colocated_siblings_follow_a_child_that_is_added_again_to_the_node_of_its_old_folder() {
    for root in ["colocate = true", "strategy = 'one_for_all'\ncolocate = true"] {
        for is_drained in [false, true] {
            let root = format!("name = 't'\n{root}");
            let mut world = deleted();
            if is_drained {
                change(&mut world, Change::Drain("n3".parse().unwrap()));
            } else {
                apply(&mut world, written(&root, &[("app", "")]));
            }
            apply(&mut world, written(&root, &[("app", ""), ("db", STAY), ("web", "")]));
            for child in ["/t/app", DB, "/t/web"] {
                assert_eq!(
                    world.node_of(child).as_deref(),
                    Some("n3"),
                    "{root} {:?}",
                    world.row(child)
                );
            }
        }
    }
}

#[test]
fn pando_rehome_chooses_the_node_of_a_deleted_staying_child_for_its_return() {
    for (to, node) in [(NewHome::Node("n2".parse().unwrap()), "n2"), (NewHome::Any, "n1")] {
        let mut world = deleted();
        change(&mut world, Change::Planned(PlannedChange::Rehome(path(DB), to)));
        apply(&mut world, spec(""));
        assert_runs(&world, node, 0);
    }
}

#[test]
fn an_edit_names_the_data_that_the_child_stops_using() {
    let image = |digit: &str, mounts: &str| {
        let from = format!("from = 'https://example.org/a.tar', sha256 = '{}'", digit.repeat(64));
        spec(&format!("image = {{ {from} }}\nmounts = [{mounts}]"))
    };
    let mut world = on_n3(RULES);
    world.stop(DB);
    for (next, left) in [
        (spec("cwd = 'a'"), vec![LeftKind::WorkingFolder(String::new())]),
        (spec("cwd = './a/'\nenv.V = 2"), vec![]),
        (image("1", ""), vec![LeftKind::WorkingFolder("./a/".into())]),
        (image("1", "'/srv/a:/data', '/etc:ro'"), vec![LeftKind::NewMount]),
        (image("1", "'/srv/b:/data'"), vec![LeftKind::Mount("/srv/a".into())]),
        (
            image("2", "'/srv/b:/data', '/x:/data/x:ro'"),
            vec![LeftKind::Mount("/srv/b/x".into()), LeftKind::OtherImage],
        ),
        (
            written("name = 't'", &[("db", "")]),
            vec![LeftKind::Untied, LeftKind::Mount("/srv/b".into()), LeftKind::OtherImage],
        ),
    ] {
        assert_eq!(apply(&mut world, next), left);
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow; runs with --profile optimized")]
fn a_long_list_of_folders_is_cut() {
    let mut world = deleted();
    assert_eq!(apply(&mut world, spec("count = 103")), [LeftKind::OtherPath]);
    assert_eq!(delete(&mut world)[99..], [LeftKind::Folder, LeftKind::More(3)]);
}

#[test]
fn a_child_that_is_added_again_without_place_stay_moves_to_its_old_folder_once_it_gets_that_key() {
    for keys in ["", "update = {}"] {
        let mut world = deleted();
        assert_eq!(apply(&mut world, without_stay(keys)), [LeftKind::NoReturn]);
        assert_runs(&world, "n1", 0);
        assert_eq!(apply(&mut world, spec(keys)), [returns_to_n3()]);
        assert_runs(&world, "n3", 0);
    }
}

#[test]
fn adding_place_stay_moves_the_workers_of_a_pool_back_to_their_old_folders_in_a_rolling_update() {
    let pool = "count = 2\nupdate = {}";
    let mut world = deleted();
    apply(&mut world, spec(&format!("{pool}\nplace.node = 'n3'")));
    apply(&mut world, without_stay(&format!("{pool}\nplace.node = 'n1'")));
    assert_eq!(apply(&mut world, spec(pool)), [returns_to_n3(), returns_to_n3()]);
    assert_eq!(
        ["/t/db/0", "/t/db/1"].map(|worker| world.node_of(worker).unwrap()),
        ["n3"; 2]
    );
}

#[test]
fn the_remembered_folder_survives_a_spec_without_place_stay() {
    for keys in ["", "place.node = 'n3'"] {
        let mut world = strayed();
        assert_eq!(apply(&mut world, spec(keys)), [returns_to_n3()]);
        assert_runs(&world, "n3", 0);
    }
    let mut world = strayed();
    delete(&mut world);
    assert_eq!(apply(&mut world, spec("")), []);
    assert_runs(&world, "n3", 0);
}

#[test]
fn place_node_or_rehome_keeps_a_child_in_its_newer_folder_instead_of_its_old_one() {
    let mut world = strayed();
    assert_eq!(apply(&mut world, spec("place.node = 'n1'")), [LeftKind::NoReturn]);
    assert_runs(&world, "n1", 1);

    let mut world = strayed();
    change(
        &mut world,
        Change::Planned(PlannedChange::Rehome(path(DB), NewHome::Any)),
    );
    assert_eq!(apply(&mut world, spec("")), []);
    assert_runs(&world, "n1", 0);
}

#[test]
fn a_node_that_has_not_joined_after_a_restore_does_not_count_as_removed() {
    let mut world = restored(&on_n3(RULES).sim.cluster);
    delete(&mut world);
    apply(&mut world, spec(""));
    assert_eq!(world.node_of(DB), None);
    world.join("n3", 10, &[]);
    world.advance(ms(60_000));
    assert_runs(&world, "n3", 0);
}

#[test]
fn a_child_that_is_deleted_after_the_removal_of_its_node_starts_afresh() {
    let mut world = on_n3(RULES);
    world.lose("n3");
    change(&mut world, Change::RemoveNode("n3".parse().unwrap()));
    assert_eq!(world.node_of(DB), None);
    delete(&mut world);
    apply(&mut world, spec(""));
    assert_runs(&world, "n1", 1);
}

#[test]
fn a_folder_whose_marker_file_is_missing_gets_a_marker_with_a_new_number() {
    for keys in ["", "restart = 'temporary'", "job = true"] {
        let mut world = deleted();
        let earlier = world.sim.cluster.left_folders.all()[&path(DB)].marker;
        world.change(Change::Apply(spec(keys))).unwrap();
        assert_eq!(marker(&world), FolderMarker::Expect(earlier));
        let missing = Observation::Rechecked {
            path: path(DB),
            incarnation: world.run(DB).unwrap().incarnation,
            failure: Some("the marker is missing".into()),
        };
        world.say("n3", missing);
        world.advance(ms(5_000));
        assert_runs(&world, "n3", 1);
        assert!(matches!(marker(&world), FolderMarker::Write(number) if number != earlier));
    }
}

#[test]
fn removing_count_from_a_spec_warns_about_the_folders_that_the_workers_leave_behind() {
    let mut world = deleted();
    apply(&mut world, spec("count = 1"));
    delete(&mut world);
    assert_eq!(apply(&mut world, spec("")), [LeftKind::OtherPath]);
}

#[test]
fn a_child_can_be_rehomed_while_it_stops_for_a_restart() {
    let mut world = deleted();
    apply(&mut world, spec(""));
    world.change(Change::Restart(path(DB))).unwrap();
    let to = NewHome::Node("n2".parse().unwrap());
    change(&mut world, Change::Planned(PlannedChange::Rehome(path(DB), to)));
    assert_runs(&world, "n2", 0);
}
