//! Tests templates, their children, and tasks.

use pando_protocol::ids::Path;
use pando_protocol::message::Change;
use pando_protocol::on_demand::{ABANDON_AFTER, OnDemandChange};
use pando_protocol::spec::{ExecTarget, TreeSpec, Work};
use pando_protocol::view::State;
use pando_rules_harness::rules::on_demand::{despawn, spawn};
use pando_rules_harness::rules::specs::parse_spec;
use pando_rules_harness::rules::specs::{ms, path, written};
use pando_rules_harness::rules::world::World;
use pando_supervision::desired::{Assignment, assignment};
use pando_supervision::parts::{from_parts, parts};
use pando_supervision::{Command, EventKind, Stamp, backup};

fn sessions(keys: &str) -> TreeSpec {
    written(
        "name = 't'",
        &[(
            "s",
            &format!("max_children = 3\nparameters = ['user', 'plan=free']\n{keys}"),
        )],
    )
}

/// The template `/t/s` with the children `a`, `b` and `c`.
fn running(keys: &str) -> World {
    let mut world = World::default();
    for node in ["n1", "n2", "n3"] {
        world.join(node, 100, &[]);
    }
    world.apply(&sessions(keys));
    for name in ["a", "b", "c"] {
        world.change(spawn(&format!("/t/s/{name}"), &[("user", name)])).unwrap();
    }
    world.settle();
    world
}

fn names(world: &World) -> String {
    world
        .sim
        .cluster
        .walk(&path("/t/s"))
        .iter()
        .skip(1)
        .map(Path::name)
        .collect()
}

fn values(world: &World, child: &str) -> Vec<String> {
    let Some(Assignment::Run(wanted)) = assignment(&world.sim.cluster, &path(child)) else {
        panic!("{child} is down")
    };
    wanted.spec.parameters().unwrap().values().flatten().cloned().collect()
}

fn task(name: &str) -> TreeSpec {
    let keys = [("command".into(), vec!["true"].into())].into_iter().collect();
    pando_spec_file::read_task(&name.parse().unwrap(), keys, ABANDON_AFTER, None)
        .unwrap()
        .spec
}

/// For the recorded logs: children crash, end, move and are updated, and the client of a task disappears.
pub fn story() -> Vec<(Stamp, Command)> {
    let mut world = running("");
    world.crash("/t/s/a", 1);
    world.crash("/t/s/b", 0);
    world.change(despawn("/t/s/c")).unwrap();
    world
        .change(spawn("/t/s/d", &[("user", "d"), ("plan", "gold")]))
        .unwrap();
    world.apply(&task("job"));
    world.apply(&sessions("cwd = 'new'\nupdate = {}"));
    world.lose("n1");
    world.advance(ABANDON_AFTER * 2);
    world.apply(&written("name = 'db'", &[("a", "place.node = 'n2'")]));
    world.apply(&exec("x", "/db/a"));
    world.change(Change::Drain("n2".parse().unwrap())).unwrap();
    world.apply(&exec("y", "/db/a"));
    world.restart("/y");
    world.sim.log
}

#[test]
fn a_spawned_child_restarts_after_a_crash_and_disappears_after_a_normal_exit() {
    let mut world = running("");
    world.crash("/t/s/a", 1);
    world.crash("/t/s/b", 0);
    world.change(despawn("/t/s/c")).unwrap();
    world
        .change(spawn("/t/s/c", &[("user", "c")]))
        .expect_err("the old process still runs");
    world.advance_to_run("/t/s/a");
    assert_eq!(names(&world), "a");
    assert_eq!(values(&world, "/t/s/a"), ["free", "a"]);
    assert_eq!(world.change(despawn("/t/s/c")).unwrap().differences, []);
    world
        .change(spawn("/t/s/c", &[("user", "x"), ("plan", "gold")]))
        .unwrap();
    assert_eq!(values(&world, "/t/s/c"), ["gold", "x"]);
}

#[test]
fn invalid_spawn_despawn_and_template_changes_are_refused_and_change_nothing() {
    let mut world = running("");
    let before = world.sim.cluster.members.clone();
    let with_parameters = |list| {
        written(
            "name = 't'",
            &[("s", &format!("max_children = 3\nparameters = [{list}]"))],
        )
    };
    for (change, why) in [
        (spawn("/t/s/d", &[("user", "d")]), "max_children = 3"),
        (spawn("/t/s/a", &[("user", "b")]), "other values"),
        (spawn("/t/s/d", &[]), "--set user=VALUE"),
        (spawn("/t/s/d", &[("PATH", "/tmp")]), "[plan, user]"),
        (spawn("/t/s/d", &[("user", "\0")]), "NUL"),
        (spawn("/t/s/d", &[("user", &"x".repeat(5_000))]), "at most 4096"),
        (spawn("/t/s/a/b", &[]), "not a template"),
        (spawn("/t", &[]), "not a template"),
        (despawn("/t/s"), "not a spawned child"),
        (
            Change::Scale {
                pool: path("/t/s"),
                count: 1,
            },
            "no pool",
        ),
        (
            Change::Apply(written("name = 't'", &[("s", "count = 3")])),
            "from a template",
        ),
        (Change::Apply(task("t")), "another name"),
        (
            Change::Apply(with_parameters("'user', 'more'")),
            "without a value for the parameter more",
        ),
        (
            Change::Apply(with_parameters("'user', 'plan'")),
            "without a value for the parameter plan",
        ),
    ] {
        let refusal = world.change(change).unwrap_err().to_string();
        assert!(refusal.contains(why), "{refusal}");
    }
    assert_eq!(world.change(spawn("/t/s/a", &[("user", "a")])).unwrap().differences, []);
    assert_eq!(world.sim.cluster.members, before);
}

#[test]
fn wrong_templates_are_refused() {
    for (keys, why) in [
        ("parameters = ['a']", "add max_children"),
        ("parameters = ['a']\ncount = 2", "either a pool"),
        ("max_children = 2\ncount = 2", "either a pool"),
        ("max_children = 20001", "20000"),
        ("max_children = 2\nparameters = ['a b']", "not the name"),
        ("max_children = 2\nparameters = ['a', 'a=1']", "twice"),
        ("max_children = 2\nport = 80", "same port"),
        ("max_children = 2\nmailbox = {}", "cannot have a mailbox"),
    ] {
        let text = format!("name = 't'\n[[children]]\nid = 's'\ncommand = ['x']\n{keys}");
        let refusal = parse_spec(&text).unwrap_err().to_string();
        assert!(refusal.contains(why), "{refusal}");
    }
}

#[test]
fn a_new_spec_keeps_the_spawned_children_and_updates_them_one_by_one() {
    let mut world = running("");
    assert_eq!(world.apply(&sessions("")), []);
    let smaller = written(
        "name = 't'",
        &[("s", "max_children = 1\nparameters = ['user', 'plan=free']"), ("x", "")],
    );
    assert_eq!(world.apply(&smaller)[0].keys, ["max_children"]);
    world.apply(&sessions("cwd = 'new'\nupdate = {}"));
    assert_eq!(
        ["/t/s/a", "/t/s/b", "/t/s/c"].map(|child| world.history(child).len()),
        [1, 0, 0]
    );
    world.change(despawn("/t/s/a")).unwrap();
    world.crash("/t/s/c", 0);
    world.advance(ms(30_000));
    assert_eq!(world.count(EventKind::UpdateFinished, "/t/s"), 1);
    assert_eq!(values(&world, "/t/s/b"), ["free", "b"]);
}

#[test]
fn spawned_children_share_one_budget_and_start_again_after_an_escalation() {
    let mut world = running("when_spent = 'escalate'");
    world.crash_times("/t/s/a", 3);
    world.crash_times("/t/s/b", 3);
    world.advance(ms(5_000));
    assert_eq!(
        (world.count(EventKind::Escalated, "/t/s"), world.row("/t/s").alive),
        (1, 3)
    );

    let mut world = running("");
    world.crash_times("/t/s/a", 6);
    assert_eq!((world.row("/t/s/a").state, world.row("/t/s").alive), (State::Failed, 2));
}

#[test]
fn children_survive_losses_drains_and_restarts_unless_they_are_temporary() {
    for (keys, left) in [("", "abc"), ("restart = 'temporary'", "")] {
        let mut world = running(keys);
        world.lose("n1");
        world.change(Change::Drain("n2".parse().unwrap())).unwrap();
        world.advance(ms(5_000));
        world.restart("/t");
        assert_eq!(
            (names(&world).as_str(), world.row("/t").alive as usize),
            (left, left.len())
        );
    }
}

#[test]
fn a_task_lives_while_it_is_renewed_and_is_left_out_of_backups() {
    let mut world = running("");
    let renewal = || Change::OnDemand(OnDemandChange::RenewTask("job".parse().unwrap()));
    world.apply(&task("job"));
    for _ in 0..3 {
        world.advance(ms(59_000));
        world.change(renewal()).unwrap();
    }
    let saved = from_parts(parts(&backup::portable(world.sim.cluster.clone(), 0))).unwrap();
    assert_eq!(
        (saved.trees.len(), saved.members.len(), saved.spawned.of.len()),
        (1, 5, 3)
    );
    world.sim.cluster = from_parts(parts(&world.sim.cluster)).unwrap();
    assert!(world.is_ready("/job/task"));
    world.advance(ms(61_000));
    assert_eq!(world.count(EventKind::TreeDeleted, "/job"), 1);
    world.change(renewal()).unwrap_err();
}

#[test]
fn a_broken_update_of_a_template_ends_only_its_first_temporary_child() {
    const KEYS: &str = "restart = 'temporary'\nupdate = {}";
    let mut world = running(KEYS);
    world.apply(&sessions(&format!("{KEYS}\nenv.V = 'broken'")));
    world.crash("/t/s/a", 1);
    world.advance(ms(60_000));
    assert_eq!(
        (names(&world).as_str(), world.count(EventKind::UpdateHalted, "/t/s")),
        ("bc", 1)
    );
    assert!(world.history("/t/s/b").is_empty());
}

pub fn exec(name: &str, child: &str) -> TreeSpec {
    let mut spec = task(name);
    let Work::Process(process) = &mut spec.root.children[0].work else {
        panic!("no process")
    };
    let process = std::sync::Arc::make_mut(process);
    (process.is_attached, process.exec) = (true, Some(ExecTarget::new(path(child), None).into()));
    spec
}

#[test]
fn an_exec_for_a_stopped_child_runs_on_the_node_of_its_last_process() {
    let mut world = World::default();
    ["n1", "n2"].into_iter().for_each(|node| world.join(node, 10, &[]));
    let on = |node: &str| written("name = 't'", &[("a", &format!("place.node = '{node}'"))]);
    world.apply(&on("n1"));
    world.stop("/t/a");
    world.apply(&on("n2"));
    world.change(Change::Start(path("/t/a"))).unwrap();
    world.stop("/t/a");
    assert_eq!(
        world.last("/t/a").cause.message,
        "stopped by operator before it started"
    );
    world.apply(&exec("x", "/t/a"));
    assert_eq!(world.node_of("/x/task").unwrap(), "n1");
}

#[test]
fn an_exec_runs_on_the_node_of_its_child_and_with_the_settings_of_that_child() {
    let mut world = running("env.A = 'a'");

    let node = world.node_of("/t/s/b").unwrap();
    for name in ["x", "y"] {
        world.apply(&exec(name, "/t/s/b"));
        assert_eq!(world.node_of(&format!("/{name}/task")).unwrap(), node);
    }
    let spec = &world.sim.cluster.process(&path("/x/task")).unwrap().spec;
    assert_eq!(spec.env["A"], "a");
    assert_eq!(
        spec.exec.as_ref().unwrap().folder_of_run,
        world.run("/t/s/b").map(|run| run.incarnation)
    );
    assert_eq!(world.count(EventKind::CommandExecuted, "/t/s/b"), 2);
    world.change(Change::Drain(node.parse().unwrap())).unwrap();
    world.advance(ms(5_000));
    assert!(world.node_of("/x/task").is_none_or(|now| now == node));
    world.stop("/t/s/a");
    for refused in ["/t", "/t/none", "/t/s/a", "/x/task"] {
        world.change(Change::Apply(exec("z", refused))).unwrap_err();
    }
}

#[test]
fn no_restart_or_start_runs_the_command_of_an_exec_again() {
    let endings: [fn(Path) -> Change; 3] = [Change::Restart, Change::Stop, Change::Quarantine];
    let try_again = |world: &mut World| {
        for at in ["/x", "/x/task"] {
            world.change(Change::Start(path(at))).unwrap_err();
            world.change(Change::Restart(path(at))).unwrap_err();
        }
    };
    for end in endings {
        for at in ["/x", "/x/task"] {
            let mut world = running("");
            world.apply(&exec("x", "/t/s/a"));
            world.start(at);
            world.change(end(path(at))).unwrap();
            try_again(&mut world);
            world.advance(ms(10_000));
            try_again(&mut world);
            world.apply(&exec("x", "/t/s/a"));
            assert_eq!(world.row("/x/task").state, State::Stopped);
            assert_eq!(world.history("/x/task").len(), 1);
        }
    }
    let mut world = running("");
    world.apply(&exec("x", "/t/s/a"));
    world.crash("/x/task", 3);
    try_again(&mut world);
    assert_eq!(world.row("/x/task").state, State::Finished);
}

#[test]
fn a_drain_stops_an_exec_but_a_later_one_runs_on_the_drained_node() {
    let mut world = running("");
    let drain = || Change::Drain("n1".parse().unwrap());
    world.apply(&written(
        "name = 'db'",
        &[("a", "place = { stay = true, node = 'n1' }")],
    ));
    world.apply(&exec("x", "/db/a"));
    world.change(drain()).unwrap();
    world.apply(&exec("y", "/db/a"));
    world.stop("/db/a");
    world.apply(&exec("z", "/db/a"));
    world.change(drain()).unwrap();
    world.advance(ms(10_000));
    assert_eq!(world.row("/x/task").state, State::Finished);
    for task in ["/y/task", "/z/task"] {
        assert!(world.is_ready(task));
        assert_eq!(world.node_of(task).unwrap(), "n1");
    }
    world.lose("n1");
    world.rejoin("n1");
    world.advance(ms(10_000));
    assert_eq!(world.row("/y/task").state, State::Finished);
}
