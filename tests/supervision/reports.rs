//! Tests what is derived from the state: reports for people, the desired runs for runners, and the next timer.

use std::time::Duration;

use pando_protocol::cause::ExitHow;
use pando_protocol::message::Change;
use pando_protocol::spec::{AutoShutdown, Restart, Strategy};
use pando_protocol::view::{Explanation, State, Verdict};
use pando_rules_harness::rules::specs::{budget, nested, path, permanent, process, tree, with_restart};
use pando_rules_harness::rules::world::World;
use pando_supervision::desired::desired;
use pando_supervision::parts::{from_parts, parts};
use pando_supervision::{next_deadline, report};

fn world() -> World {
    let mut world = World::new(&["n1"]);
    let pool = nested("pool", |_, _| {}, vec![permanent("x"), permanent("y")]);
    world.apply(&tree("t", |_| {}, vec![permanent("a"), pool]));
    world
}

fn explain(world: &World, text: &str) -> Explanation {
    report::explain(&world.sim.cluster, &path(text)).expect("it exists")
}

fn whole(world: &World, text: &str) -> bool {
    report::settled(&world.sim.cluster, &path(text))
        .expect("it exists")
        .whole
}

#[test]
fn a_tree_is_whole_when_everything_that_should_run_is_ready() {
    let mut world = world();
    assert!(whole(&world, "/t"));
    world.crash("/t/pool/x", 1);
    let settled = report::settled(&world.sim.cluster, &path("/t")).expect("it exists");
    assert!(!settled.whole);
    assert_eq!((settled.ready, settled.configured), (2, 3));
    assert!(
        settled.missing[0].starts_with("/t/pool/x waits: n1 starts it"),
        "{:?}",
        settled.missing
    );
    assert!(whole(&world, "/t/a"));
}

#[test]
fn a_tree_counts_as_whole_and_healthy_although_one_of_its_supervisors_is_stopped() {
    let mut world = world();
    world.stop("/t/pool");
    assert!(whole(&world, "/t"));
    let row = world.row("/t");
    assert_eq!((row.alive, row.configured, row.verdict), (1, 1, Verdict::Healthy));
    assert_eq!(world.row("/t/pool").verdict, Verdict::Stopped);
}

#[test]
fn a_tree_counts_as_whole_although_one_of_its_supervisors_has_finished() {
    let mut world = World::new(&["n1"]);
    let done = process("x", |child, _| {
        child.restart = Restart::Transient;
        child.significant = true;
    });
    let job = nested(
        "job",
        |child, job| {
            child.restart = Restart::Transient;
            job.auto_shutdown = AutoShutdown::AnySignificant;
        },
        vec![permanent("helper"), done],
    );
    world.apply(&tree("t", |_| {}, vec![permanent("a"), job]));
    world.crash("/t/job/x", 0);
    world.settle();
    assert!(whole(&world, "/t"));
}

#[test]
fn a_stopped_child_does_not_hide_that_its_sibling_waits_or_loops() {
    let mut world = World::new(&[]);
    world.join("n1", 1, &[]);
    let children = vec![permanent("a"), with_restart("b", Restart::Temporary), permanent("c")];
    world.apply(&tree("t", |_| {}, children));
    world.stop("/t/a");
    assert_eq!(world.row("/t").verdict, Verdict::Waiting);
}

#[test]
fn verdicts_go_from_healthy_over_churning_to_looping_and_failed() {
    let mut world = World::new(&["n1"]);
    world.apply(&tree("t", |root| root.intensity = budget(9, 600), vec![permanent("a")]));
    assert_eq!(world.row("/t").verdict, Verdict::Healthy);
    world.crash_times("/t/a", 1);
    assert_eq!(
        (world.row("/t/a").verdict, world.row("/t").verdict),
        (Verdict::Churning, Verdict::Churning)
    );
    world.crash_times("/t/a", 7);
    assert_eq!(
        (world.row("/t/a").verdict, world.row("/t").verdict),
        (Verdict::Looping, Verdict::Looping)
    );
    world.crash_times("/t/a", 2);
    assert_eq!((world.row("/t").verdict, whole(&world, "/t")), (Verdict::Failed, false));
    world.restart("/t");
    world.advance(Duration::from_secs(61));
    assert_eq!(world.row("/t").verdict, Verdict::Healthy);
}

#[test]
fn an_explanation_gives_the_state_the_next_step_and_the_remaining_budget() {
    let mut world = world();
    world.crash_times("/t/pool/x", 2);
    let told = explain(&world, "/t/pool/x");
    assert!(told.next.starts_with("waits: n1 starts it"), "{}", told.next);
    assert_eq!(
        told.gives_up,
        "the budget of /t/pool has 2 of 5 in 10 s spent; after 4 more crashes, /t/pool escalates"
    );
    assert_eq!(told.window.len(), 2);
    world.stop("/t/pool");
    assert_eq!(
        explain(&world, "/t/pool/y").now,
        "is down because its supervisor /t/pool is stopped by an operator"
    );
    assert_eq!(explain(&world, "/t/pool").next, "nothing, until `pando start /t/pool`");
}

#[test]
fn below_a_failed_tree_an_explanation_names_the_tree_and_the_command_that_clears_it() {
    let mut world = World::new(&["n1"]);
    let pool = nested(
        "pool",
        |_, pool| pool.intensity = budget(1, 600),
        vec![permanent("x"), permanent("y")],
    );
    world.apply(&tree("t", |root| root.intensity = budget(0, 600), vec![pool]));
    world.crash_times("/t/pool/x", 2);
    world.settle();
    assert_eq!(world.row("/t").state, State::Failed);
    for below in ["/t/pool", "/t/pool/x", "/t/pool/y"] {
        let told = explain(&world, below);
        assert_eq!(told.now, "is down because the tree /t has failed", "{below}");
        assert_eq!(
            told.next, "nothing, until an operator acts: `pando restart /t`, or apply a new spec",
            "{below}"
        );
        assert_eq!((told.gives_up.as_str(), told.window.len()), ("", 0), "{below}");
    }
    // What it advises is taken.
    world.restart("/t");
    assert!(world.is_ready("/t/pool/x"));
}

#[test]
fn below_a_stopped_supervisor_an_explanation_names_the_commands_that_start_it() {
    let mut world = world();
    let next = |world: &World, text| {
        report::explain(&world.sim.cluster, &path(text))
            .expect("it exists")
            .next
    };
    world.stop("/t/pool");
    world.settle();
    assert_eq!(next(&world, "/t/pool/x"), "nothing, until `pando start /t/pool`");
    world.stop("/t/pool/x");
    assert_eq!(
        next(&world, "/t/pool/x"),
        "nothing, until `pando start /t/pool` and `pando start /t/pool/x`"
    );
    assert!(
        report::explain(&world.sim.cluster, &path("/t/pool/x"))
            .expect("it exists")
            .gives_up
            .is_empty()
    );
}

#[test]
fn a_supervisor_is_explained_by_the_newest_ending_below_it() {
    let mut world = world();
    let last = |world: &World, text| {
        report::explain(&world.sim.cluster, &path(text))
            .expect("it exists")
            .last
    };
    assert_eq!(last(&world, "/t/pool"), None);
    world.crash("/t/pool/x", 3);
    for above in ["/t", "/t/pool", "/t/pool/x"] {
        let chain = last(&world, above).expect("an ending below");
        let cause = chain.innermost().expect("a cause");
        assert_eq!((cause.path.as_str(), cause.code), ("/t/pool/x", Some(3)), "{above}");
    }
    assert_eq!(last(&world, "/t/pool/y"), None);
}

#[test]
fn a_failed_tree_is_explained_by_the_crash_that_spent_its_budget_and_not_by_what_was_stopped_for_it() {
    let mut world = World::new(&["n1"]);
    world.apply(&tree(
        "t",
        |root| root.intensity = budget(1, 60),
        vec![permanent("a"), permanent("b")],
    ));
    world.crash_times("/t/b", 1);
    world.advance_to_run("/t/b");
    world.exit("/t/b", ExitHow::Code(3), Some("FATAL"));
    let last = |world: &World| explain(world, "/t").last.expect("an ending").to_string();
    let story = last(&world);
    assert!(story.contains("/t/b") && story.contains("exit code 3"), "{story}");
    world.sim.now += Duration::from_secs(1); // It takes its time to stop.
    world.settle();
    assert_eq!((world.row("/t").state, last(&world)), (State::Failed, story));
    assert!(world.last("/t/a").last > world.last("/t/b").last);
}

#[test]
fn a_group_restart_is_explained_by_the_member_that_crashed() {
    let mut world = World::new(&["n1"]);
    let children = vec![permanent("a"), permanent("b"), permanent("c")];
    world.apply(&tree("g", |root| root.strategy = Strategy::OneForAll, children));
    world.crash("/g/b", 3);
    world.sim.now += Duration::from_secs(1);
    world.settle();
    let last = |text| {
        explain(&world, text)
            .last
            .expect("an ending")
            .innermost()
            .expect("a cause")
            .path
            .to_string()
    };
    assert_eq!((last("/g"), last("/g/a")), ("/g/b".into(), "/g/a".into()));
}

#[test]
fn a_supervisor_does_not_claim_to_keep_children_running_that_do_not_run() {
    let mut world = World::default();
    world.apply(&tree("t", |_| {}, vec![permanent("a"), permanent("b")]));
    let waits = "waits until its children are ready: 0 of 2 are ready so far; /t/a waits: no node has joined yet";
    assert_eq!(explain(&world, "/t").next, waits);
    world.join("n1", 2, &[]);
    world.settle();
    assert_eq!(explain(&world, "/t").next, "it keeps its children running");
    world.stop("/t/a");
    world.stop("/t/b");
    assert_eq!(
        explain(&world, "/t").next,
        "nothing by itself: none of its children is meant to run"
    );
}

#[test]
fn explain_shows_that_a_member_waits_for_its_siblings_to_stop_first() {
    let children = || vec![permanent("a"), permanent("b"), permanent("c"), permanent("d")];
    let mut world = World::new(&["n1"]);
    world.apply(&tree("g", |root| root.strategy = Strategy::RestForOne, children()));
    world.crash("/g/b", 1); // d is asked to stop, and c is not yet.
    let told = explain(&world, "/g/c");
    assert_eq!(
        (told.next.as_str(), told.gives_up.as_str()),
        ("waits: its turn to stop, after /g/d", "")
    );
    assert_eq!(world.row("/g/a").waiting, None, "it is not touched");
    world.settle();
    world.advance(Duration::from_secs(1));
    assert!(
        explain(&world, "/g/c")
            .next
            .starts_with("whenever it ends it is restarted")
    );

    world.apply(&tree(
        "t",
        |_| {},
        vec![nested("pool", |_, _| {}, children()), permanent("z")],
    ));
    world.change(Change::Stop(path("/t"))).expect("it runs");
    for below in ["/t/pool", "/t/pool/a", "/t/pool/d"] {
        assert_eq!(
            world.row(below).waiting.as_deref(),
            Some("its turn to stop, after /t/z"),
            "{below}"
        );
    }
}

#[test]
fn the_desired_state_of_a_session_lists_its_runs_to_keep_and_to_stop() {
    let mut world = world();
    let run = world.run("/t/a").expect("it runs").clone();
    world.change(Change::Stop(path("/t/pool/y"))).unwrap();
    let told = desired(&world.sim.cluster, &run.node, run.session, 7).expect("it has a session");
    let paths: Vec<_> = told.run.iter().map(|wanted| wanted.path.as_str()).collect();
    assert_eq!(
        (paths, told.end[0].path.as_str(), told.index),
        (vec!["/t/a", "/t/pool/x"], "/t/pool/y", 7)
    );
    assert!(desired(&world.sim.cluster, &run.node, pando_protocol::ids::SessionId(99), 7).is_none());
}

#[test]
fn a_restart_on_the_same_node_tells_the_runner_to_count_the_backoff_from_the_previous_exit() {
    let mut world = world();
    let before = world.run("/t/a").expect("it runs").incarnation;
    world.crash("/t/a", 1);
    let run = world.run("/t/a").expect("assigned").clone();
    let told = desired(&world.sim.cluster, &run.node, run.session, 1).expect("it has a session");
    assert_eq!((told.run[0].after, told.run[0].delay), (Some(before), run.delay));
}

#[test]
fn a_tick_is_due_exactly_when_a_delay_ends() {
    let mut world = World::new(&["n1"]);
    let pool = nested(
        "s",
        |child, s| {
            child.backoff.jitter = 0;
            s.intensity = budget(0, 10);
        },
        vec![permanent("x")],
    );
    world.apply(&tree("t", |_| {}, vec![pool]));
    assert_eq!(next_deadline(&world.sim.cluster), None);
    world.crash("/t/s/x", 1);
    assert_eq!(
        next_deadline(&world.sim.cluster),
        Some(world.sim.now + Duration::from_millis(50))
    );
    world.advance(Duration::from_millis(50));
    assert!(world.is_ready("/t/s/x"));
    assert_eq!(next_deadline(&world.sim.cluster), None);
}

#[test]
fn the_state_is_unchanged_after_it_is_split_into_snapshot_parts_and_rebuilt() {
    let mut world = world();
    world.crash_times("/t/a", 3);
    world.stop("/t/pool");
    world.lose("n1");
    let back = from_parts(parts(&world.sim.cluster)).expect("it is whole");
    assert_eq!(back, world.sim.cluster);
    assert!(from_parts(std::iter::empty()).is_err());
    assert!(from_parts(parts(&world.sim.cluster).skip(1)).is_err());
}

#[test]
fn a_failed_tree_shows_its_crashes_after_their_window_is_over() {
    for (crashes, message) in [(1, "1 crash in 3 s"), (3, "3 crashes in 3 s")] {
        let mut world = World::new(&["n1"]);
        world.apply(&tree(
            "t",
            |root| root.intensity = budget(crashes - 1, 3),
            vec![permanent("a")],
        ));
        world.crash_times("/t/a", crashes as usize);
        world.advance(Duration::from_secs(60));
        assert_eq!(explain(&world, "/t").window.len(), crashes as usize);
        assert_eq!(world.last("/t").cause.message, message);
    }
}

#[test]
fn a_node_shows_what_it_cannot_start_for_as_long_as_it_is_avoided() {
    let mut world = World::new(&["n1", "n2"]);
    world
        .change(Change::Apply(tree("t", |_| {}, vec![permanent("a")])))
        .unwrap();
    world.exit("/t/a", ExitHow::StartFailed("no such program".into()), Some(""));
    world.advance(Duration::from_secs(10));
    let shown = report::nodes(&world.sim.cluster).remove(0).start_failures;
    assert_eq!(
        (shown[0].path.as_str(), shown[0].since_ms, shown[0].avoided_for_ms),
        ("/t/a", 10_000, 50_000)
    );
    assert_eq!(explain(&world, "/t").avoided_nodes, shown);
    world.advance(Duration::from_secs(50));
    assert_eq!(report::nodes(&world.sim.cluster)[0].start_failures, []);
}
