//! Tests that deleting a tree, child, schedule, node, folder or token spares everything with a similar name.

use pando_protocol::deploy::PlannedChange;
use pando_protocol::on_demand::{ABANDON_AFTER, OnDemandChange};
use pando_protocol::token::{TokenChange, TokenHash, TokenRole};
use pando_rules_harness::rules::load::Load;
use pando_rules_harness::rules::on_demand::{despawn, spawn};
use pando_rules_harness::rules::world::World;
use pando_supervision::state::left_folders::FolderFate;
use pando_supervision::{Cluster, RULES};

use super::*;

fn world() -> World {
    let mut world = World::under(RULES, &[]);
    for node in ["n1", "n10", "n2"] {
        world.join(node, 100, &[]);
    }
    world
}

fn names<T: ToString>(all: impl IntoIterator<Item = T>) -> BTreeSet<String> {
    all.into_iter().map(|one| one.to_string()).collect()
}

/// The members that a change removes, or `None` if it is refused. All other members must keep their runs.
#[track_caller]
fn removed_by(world: &mut World, change: Change) -> Option<BTreeSet<String>> {
    let before = world.sim.cluster.clone();
    let outcome = world.change(change);
    world.advance(ms(1_000));
    let after = &world.sim.cluster;
    for path in after.members.keys() {
        let incarnation = |cluster: &Cluster| cluster.run(path).map(|run| run.incarnation);
        assert_eq!(incarnation(after), incarnation(&before), "{path}");
    }
    let gone = &names(before.members.keys()) - &names(after.members.keys());
    assert!(outcome.is_ok() || gone.is_empty(), "{gone:?}");
    outcome.ok().map(|_| gone)
}

#[test]
fn deleting_a_tree_or_leaving_a_child_out_of_its_spec_removes_only_that() {
    let mut world = world();
    let spec = |tree: &str, children: &[(&str, &str)]| written(&format!("name = '{tree}'"), children);
    for tree in ["s", "t", "t-2", "t2"] {
        world.apply(&spec(tree, &[("a", "count = 2"), ("a-2", ""), ("a2", "")]));
    }
    let fewer = Change::Apply(spec("t", &[("a-2", ""), ("a2", "")]));
    assert_eq!(removed_by(&mut world, fewer), Some(set("/t/a /t/a/0 /t/a/1")));
    let delete = || Change::Delete(path("/t").tree());
    assert_eq!(removed_by(&mut world, delete()), Some(set("/t /t/a-2 /t/a2")));
    assert_eq!(removed_by(&mut world, delete()), None);
    assert_eq!(names(world.sim.cluster.trees.keys()), set("s t-2 t2"));
}

#[test]
fn scaling_down_removes_only_the_workers_with_the_highest_numbers() {
    let mut world = world();
    world.apply(&written("name = 't'", &[("p", "count = 12"), ("p2", "count = 12")]));
    let (pool, count) = (path("/t/p"), 9);
    let gone = removed_by(&mut world, Change::Scale { pool, count });
    assert_eq!(gone, Some(set("/t/p/9 /t/p/10 /t/p/11")));
}

#[test]
fn a_despawn_removes_only_the_named_child_and_only_if_it_was_spawned() {
    let mut world = world();
    let template = "max_children = 3\nparameters = ['user']";
    let children = [("s", template), ("s2", template), ("pool", "count = 1"), ("plain", "")];
    world.apply(&written("name = 't'", &children));
    for child in ["/t/s/a", "/t/s/a2", "/t/s2/a"] {
        world.change(spawn(child, &[("user", "ann")])).unwrap();
    }
    world.settle();
    for (child, expected) in [
        ("/t", None),
        ("/t/s", None),
        ("/t/plain", None),
        ("/t/pool/0", None),
        ("/t/s/b", Some("")),
        ("/t/s/a", Some("/t/s/a")),
    ] {
        assert_eq!(removed_by(&mut world, despawn(child)), expected.map(set), "{child}");
    }
    assert_eq!(names(world.sim.cluster.spawned.of.keys()), set("/t/s/a2 /t/s2/a"));
}

#[test]
fn only_a_task_that_was_not_renewed_in_time_is_deleted() {
    let mut world = world();
    world.apply(&written("name = 'tree'", &[("a", "")]));
    for name in ["left", "renewed"] {
        let keys = [("command".into(), vec!["true"].into())].into_iter().collect();
        let task = pando_spec_file::read_task(&name.parse().unwrap(), keys, ABANDON_AFTER, None);
        world.apply(&task.unwrap().spec);
    }
    world.advance(ms(1_000));
    let renewal = OnDemandChange::RenewTask("renewed".parse().unwrap());
    world.change(Change::OnDemand(renewal)).unwrap();
    for (time, trees) in [
        (ABANDON_AFTER - ms(1_100), "left renewed tree"),
        (ms(200), "renewed tree"),
        (ms(1_000), "tree"),
    ] {
        world.advance(time);
        assert_eq!(names(world.sim.cluster.trees.keys()), set(trees));
    }
}

#[test]
fn a_spec_or_a_deletion_ends_only_the_schedules_that_it_removes() {
    let mut load = Load::new(&[]);
    let both = "mailbox.schedule = [{ cron = '1 * * * *' }, { cron = '2 * * * *' }]";
    let (second, job) = ("mailbox.schedule = { cron = '2 * * * *' }", "cron = '3 * * * *'");
    let apply = |tree: &str, children: &[(&str, &str)]| Change::Apply(written(&format!("name = '{tree}'"), children));
    let schedules = |load: &Load| {
        let ids = load.cluster.timetable.schedules.keys();
        names(ids.map(|id| format!("{}:{}", id.mailbox, &id.cron[..1])))
    };
    for tree in ["t", "t2"] {
        load.change(apply(tree, &[("a", both), ("a2", both), ("j", job), ("j2", job)]));
    }
    for (change, ended) in [
        (
            apply("t", &[("a", second), ("a2", both), ("j", job), ("j2", job)]),
            "/t/a:1",
        ),
        (apply("t", &[("a2", both), ("j", job), ("j2", job)]), "/t/a:2"),
        (apply("t", &[("a2", both), ("j2", job)]), "/t/j:3"),
        (Change::Delete(path("/t").tree()), "/t/a2:1 /t/a2:2 /t/j2:3"),
    ] {
        let before = schedules(&load);
        load.change(change);
        assert_eq!(&before - &schedules(&load), set(ended));
    }
}

/// The children `/t/a`, `/t/a2` and `/t2/a` have left folders on n1, and `/t/b` one on n10.
fn with_left_folders() -> World {
    let mut world = world();
    let [on_n1, on_n10] = ["n1", "n10"].map(|node| format!("place = {{ stay = true, node = '{node}' }}"));
    world.apply(&written("name = 't'", &[("a", &on_n1), ("a2", &on_n1), ("b", &on_n10)]));
    world.apply(&written("name = 't2'", &[("a", &on_n1)]));
    for tree in ["/t", "/t2"] {
        removed_by(&mut world, Change::Delete(path(tree).tree())).unwrap();
    }
    world
}

fn folders(world: &World, fate: FolderFate) -> BTreeSet<String> {
    let all = world.sim.cluster.left_folders.all().iter();
    names(all.filter(|(_, left)| left.fate == fate).map(|(path, _)| path))
}

fn prune(world: &mut World, node: &str, paths: &str) {
    let paths = paths.split_whitespace().map(path).collect();
    let pruned = PlannedChange::FoldersPruned(node.parse().unwrap(), paths);
    world.change(Change::Planned(pruned)).unwrap();
}

#[test]
fn a_prune_gives_up_only_the_folders_on_its_node_at_and_below_its_paths() {
    for (node, paths, pruned) in [
        ("n1", "", ""),
        ("n1", "/t/a", "/t/a"),
        ("n1", "/t/a/0", ""),
        ("n1", "/t/b", ""),
        ("n1", "/t", "/t/a /t/a2"),
        ("n1", "/t/a2 /t2", "/t/a2 /t2/a"),
        ("n10", "/t /t2", "/t/b"),
    ] {
        let mut world = with_left_folders();
        prune(&mut world, node, paths);
        let kept = &set("/t/a /t/a2 /t/b /t2/a") - &set(pruned);
        assert_eq!(folders(&world, FolderFate::Pruned), set(pruned), "{node} {paths}");
        assert_eq!(folders(&world, FolderFate::Kept), kept, "{node} {paths}");
    }
}

#[test]
fn removing_a_node_forgets_only_that_node_and_its_folders_and_only_once_it_is_down() {
    for is_dead in [false, true] {
        let mut world = with_left_folders();
        prune(&mut world, "n1", "/t2");
        world.apply(&written("name = 'u'", &[("a", "place.node = 'n2'")]));
        world.lose("n1");
        world.lose("n10");
        for (node, is_accepted) in [("n2", false), ("n", false), ("n1", true), ("n1", false)] {
            let outcome = removed_by(&mut world, Change::remove_node(node.parse().unwrap(), is_dead));
            assert_eq!(outcome, is_accepted.then(|| set("")), "{node}");
        }
        assert_eq!(names(world.sim.cluster.nodes.keys()), set("n10 n2"));
        assert_eq!(folders(&world, FolderFate::NodeRemoved), set("/t/a /t/a2"));
        assert_eq!(folders(&world, FolderFate::Pruned), set("/t2/a"));
        assert_eq!(folders(&world, FolderFate::Kept), set("/t/b"));
    }
}

#[test]
fn a_revocation_takes_only_the_token_or_the_certificates_of_exactly_that_name() {
    let mut load = Load::new(&[]);
    for (secret, name) in (1..).zip(["ci2", "ci", "c"]) {
        load.change(Change::Token(TokenChange::Create {
            name: name.parse().unwrap(),
            role: TokenRole::Viewer,
            path: None,
            days: 1,
            hash: TokenHash(std::array::from_fn(|_| secret)),
        }));
    }
    let token = |name: &str| TokenChange::Revoke(name.parse().unwrap());
    let certificates = |name: &str| TokenChange::RevokeCertificates {
        name: name.parse().unwrap(),
        now: 1,
    };
    for (change, is_accepted, tokens, revoked) in [
        (token("ci3"), false, "c ci ci2", ""),
        (token("ci"), true, "c ci2", ""),
        (token("ci"), false, "c ci2", ""),
        (certificates("c"), true, "c ci2", "c"),
        (certificates("ci"), true, "c ci2", "c ci"),
    ] {
        assert_eq!(load.attempt(load.write(Change::Token(change))).is_ok(), is_accepted);
        assert_eq!(names(load.cluster.tokens.values().map(|one| &one.name)), set(tokens));
        assert_eq!(names(load.cluster.head.revoked.keys()), set(revoked));
    }
}
