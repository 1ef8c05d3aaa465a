//! Tests each way in which a run can end and who is charged for it, including restart types and `on_exit`.

use std::time::Duration;

use pando_protocol::cause::{CauseClass, ExitHow};
use pando_protocol::message::Change;
use pando_protocol::session::Observation;
use pando_protocol::spec::{ExitAction, ExitMatch, ExitRule, Restart, Signal, Strategy, SupervisorSpec};
use pando_protocol::view::State;
use pando_rules_harness::rules::specs::{budget, ms, path, permanent, process, tree, with_restart};
use pando_rules_harness::rules::world::World;
use pando_supervision::{EventKind, report};

/// A world in which `/t/a` runs with this restart type.
fn with(restart: Restart) -> World {
    let mut world = World::new(&["n1", "n2"]);
    world.apply(&tree("t", |_| {}, vec![with_restart("a", restart)]));
    world
}

/// A world in which `/t/a` has this rule for exit code 7.
fn with_rule(restart: Restart, action: ExitAction) -> World {
    let mut world = World::new(&["n1"]);
    let rule = ExitRule {
        when: ExitMatch::Code(7),
        action,
    };
    let child = process("a", |child, spec| {
        child.restart = restart;
        spec.on_exit = vec![rule];
    });
    world.apply(&tree("t", |_| {}, vec![child]));
    world
}

/// Class, who was charged, and what the child does then.
fn after(world: &World) -> (CauseClass, bool, State) {
    let last = world.last("/t/a");
    (last.cause.class, last.charged, world.row("/t/a").state)
}

#[test]
fn a_normal_exit_is_charged_only_if_it_leads_to_a_restart() {
    for (restart, expected) in [
        (Restart::Permanent, (CauseClass::Normal, true, State::BackingOff)),
        (Restart::Transient, (CauseClass::Normal, false, State::Finished)),
        (Restart::Temporary, (CauseClass::Normal, false, State::Finished)),
    ] {
        let mut world = with(restart);
        world.crash("/t/a", 0);
        assert_eq!(after(&world), expected, "{restart:?}");
    }
}

#[test]
fn a_crash_is_charged_to_the_budget_and_ends_a_temporary_child() {
    for how in [
        ExitHow::Code(1),
        ExitHow::Signal(Signal(11)),
        ExitHow::Signal(Signal::KILL),
    ] {
        for (restart, expected) in [
            (Restart::Permanent, (CauseClass::Crash, true, State::BackingOff)),
            (Restart::Transient, (CauseClass::Crash, true, State::BackingOff)),
            (Restart::Temporary, (CauseClass::Crash, false, State::Finished)),
        ] {
            let mut world = with(restart);
            world.exit("/t/a", how.clone(), None);
            assert_eq!(after(&world), expected, "{restart:?} {how:?}");
        }
    }
}

#[test]
fn an_exit_code_that_is_listed_as_normal_is_normal_and_zero_is_not_when_it_is_not_listed() {
    let mut world = World::new(&["n1"]);
    let child = process("a", |child, spec| {
        child.restart = Restart::Transient;
        spec.normal_exit = [3].into();
    });
    world.apply(&tree("t", |_| {}, vec![child]));
    world.crash("/t/a", 0);
    assert_eq!(after(&world).0, CauseClass::Crash);
    world.advance_to_run("/t/a");
    world.crash("/t/a", 3);
    assert_eq!(after(&world), (CauseClass::Normal, false, State::Finished));
}

#[test]
fn a_child_that_is_not_ready_in_time_is_charged_a_restart_and_its_backoff_grows() {
    let mut world = with(Restart::Transient);
    world.exit("/t/a", ExitHow::Unready(Duration::from_secs(10)), None);
    assert_eq!(after(&world), (CauseClass::Unhealthy, true, State::BackingOff));
    assert_eq!(world.member("/t/a").delays, 1);
}

#[test]
fn a_failed_start_is_retried_elsewhere_at_once_and_charged_only_on_the_second_node() {
    let mut world = with(Restart::Permanent);
    let why = ExitHow::StartFailed("no such program".into());
    let first = world.node_of("/t/a").expect("assigned");
    world.exit("/t/a", why.clone(), None);
    assert_eq!(
        (world.last("/t/a").cause.class, world.last("/t/a").charged),
        (CauseClass::StartFailed, false)
    );
    let second = world.node_of("/t/a").expect("tried elsewhere");
    assert_ne!(first, second);
    assert!(world.run("/t/a").expect("assigned").delay.is_zero());
    world.exit("/t/a", why, None);
    assert!(world.last("/t/a").charged);
    assert_eq!(world.member("/t/a").delays, 1);
}

#[test]
fn a_start_that_fails_on_the_only_node_is_charged() {
    let mut world = World::new(&["n1"]);
    world.apply(&tree("t", |_| {}, vec![permanent("a")]));
    world.exit("/t/a", ExitHow::StartFailed("permission denied".into()), None);
    assert!(world.last("/t/a").charged);
}

#[test]
fn placement_tries_a_node_last_after_a_failed_start_and_the_penalty_halves_every_minute() {
    let mut world = World::new(&["n1", "n2", "n3"]);
    world.apply(&tree("t", |_| {}, vec![permanent("a")]));
    assert_eq!(world.node_of("/t/a").as_deref(), Some("n1"));
    world.exit("/t/a", ExitHow::StartFailed("no".into()), None);
    assert_eq!(world.node_of("/t/a").as_deref(), Some("n2"));
    world.settle();
    world.lose("n2");
    assert_eq!(world.node_of("/t/a").as_deref(), Some("n3"), "n1 still has its penalty");
    world.rejoin("n2");
    world.settle();
    world.advance(Duration::from_secs(60));
    world.lose("n3");
    assert_eq!(
        world.node_of("/t/a").as_deref(),
        Some("n1"),
        "one failure, halved once, no longer counts"
    );
}

#[test]
fn a_failed_start_is_forgotten_after_a_minute_a_new_program_or_a_successful_start_on_that_node() {
    let with_program = |program: &str| {
        let child = process("a", |_, spec| spec.command.program = program.into());
        tree("t", |_| {}, vec![child])
    };
    let failed = |world: &World| {
        report::explain(&world.sim.cluster, &path("/t/a"))
            .expect("it exists")
            .start_failures
    };
    let begin = || {
        let mut world = World::new(&["n1", "n2"]);
        world.change(Change::Apply(with_program("shop-wbe"))).unwrap();
        world.exit("/t/a", ExitHow::StartFailed("no such program: shop-wbe".into()), None);
        world.settle();
        assert_eq!(
            failed(&world),
            [(
                "n1".parse().unwrap(),
                "could not be started: no such program: shop-wbe".to_owned()
            )]
        );
        world
    };
    let mut world = begin();
    world.advance(Duration::from_secs(60));
    assert_eq!(failed(&world), [], "its penalty is over");

    let mut world = begin();
    world.apply(&with_program("shop-web"));
    assert_eq!(failed(&world), [], "the nodes refused another program");
    world.lose("n2");
    world.rejoin("n2");
    world.settle();
    assert_eq!(
        world.node_of("/t/a").as_deref(),
        Some("n1"),
        "the new one is not kept from a node that refused the old one"
    );

    let mut world = begin();
    world.lose("n2");
    world.settle();
    assert_eq!(
        (world.node_of("/t/a").as_deref(), failed(&world)),
        (Some("n1"), vec![]),
        "it starts there now"
    );
}

#[test]
fn a_lost_reaper_is_charged_only_the_fourth_time_in_a_row() {
    let mut world = with(Restart::Permanent);
    for nth in 1..=4 {
        world.advance_to_run("/t/a");
        world.exit("/t/a", ExitHow::ReaperLost, None);
        assert_eq!(world.last("/t/a").charged, nth == 4, "loss {nth}");
        world.advance(ms(20));
        assert!(!world.is_ready("/t/a"), "it waits a delay, paid or not");
    }
}

#[test]
fn uncharged_endings_of_different_kinds_count_towards_one_limit() {
    let mut world = World::new(&["n1", "n2", "n3"]);
    world.apply(&tree("t", |_| {}, vec![permanent("a")]));
    for _ in 0..3 {
        world.advance_to_run("/t/a");
        world.exit("/t/a", ExitHow::ReaperLost, None);
    }
    world.advance(ms(100));
    world.exit("/t/a", ExitHow::StartFailed("no".into()), None);
    assert!(
        world.last("/t/a").charged,
        "a fourth unpaid ending in a row would be one too many"
    );
}

#[test]
fn a_requested_stop_is_never_a_crash_whatever_the_exit_code() {
    let mut world = with(Restart::Permanent);
    world.change(Change::Stop("/t/a".parse().unwrap())).unwrap();
    world.crash("/t/a", 99);
    assert_eq!(after(&world), (CauseClass::Stopped, false, State::Stopped));
    assert!(world.last("/t/a").cause.message.starts_with("stopped by operator"));
}

fn refused(world: &mut World, path: &str) {
    world.exit(path, ExitHow::StartFailed("no such program".into()), None);
}

#[test]
fn a_temporary_child_that_a_node_cannot_start_is_tried_on_another_one_since_nothing_has_run() {
    let mut world = World::new(&["n1", "n2"]);
    world
        .change(Change::Apply(tree(
            "t",
            |_| {},
            vec![with_restart("a", Restart::Temporary)],
        )))
        .unwrap();
    refused(&mut world, "/t/a");
    let row = world.last("/t/a");
    assert_eq!(
        (row.payer.as_str(), row.decision.as_str()),
        ("node n1: other nodes are tried first", "tried on another node at once")
    );
    world.settle();
    assert_eq!(
        (world.node_of("/t/a").as_deref(), world.is_ready("/t/a")),
        (Some("n2"), true)
    );
    world.crash("/t/a", 1);
    assert_eq!(world.row("/t/a").state, State::Finished, "it has run");
}

#[test]
fn a_temporary_child_that_no_node_can_start_ends() {
    for nodes in [&["n1"][..], &["n1", "n2"], &["n1", "n2", "n3"]] {
        let mut world = World::new(nodes);
        world
            .change(Change::Apply(tree(
                "t",
                |_| {},
                vec![with_restart("a", Restart::Temporary)],
            )))
            .unwrap();
        for _ in nodes.iter().take(2) {
            assert_ne!(world.row("/t/a").state, State::Finished);
            refused(&mut world, "/t/a");
        }
        assert_eq!(world.row("/t/a").state, State::Finished, "{nodes:?}");
        assert_eq!(world.row("/t").restart_rate, 0, "it is never restarted, so nobody pays");
    }
}

#[test]
fn a_temporary_member_that_its_node_cannot_start_goes_elsewhere_without_its_group() {
    let members = || vec![permanent("a"), with_restart("b", Restart::Temporary), permanent("c")];
    for (colocate, expected) in [(false, State::Running), (true, State::Finished)] {
        let mut world = World::new(&["n1", "n2"]);
        let group = |root: &mut SupervisorSpec| (root.strategy, root.colocate) = (Strategy::OneForAll, colocate);
        world.change(Change::Apply(tree("t", group, members()))).unwrap();
        world.advance_to_assigned("/t/b");
        let before = world.run("/t/a").unwrap().incarnation;
        refused(&mut world, "/t/b");
        world.settle();
        assert_eq!(world.row("/t/b").state, expected, "colocate = {colocate}");
        assert_eq!(world.run("/t/a").unwrap().incarnation, before, "it restarts nobody");
        assert!(world.is_ready("/t/c"));
    }
}

#[test]
fn on_exit_ignore_makes_an_ending_normal() {
    let mut world = with_rule(Restart::Transient, ExitAction::Ignore);
    world.crash("/t/a", 7);
    assert_eq!(after(&world), (CauseClass::Normal, false, State::Finished));
    let mut world = with_rule(Restart::Permanent, ExitAction::Ignore);
    world.crash("/t/a", 7);
    assert_eq!(after(&world), (CauseClass::Normal, true, State::BackingOff));
}

#[test]
fn on_exit_restart_restarts_whatever_the_restart_type_and_is_charged() {
    for restart in [Restart::Permanent, Restart::Transient, Restart::Temporary] {
        let mut world = with_rule(restart, ExitAction::Restart);
        world.crash("/t/a", 7);
        assert_eq!(
            after(&world),
            (CauseClass::Crash, true, State::BackingOff),
            "{restart:?}"
        );
    }
}

#[test]
fn on_exit_stop_leaves_the_child_down_until_it_is_started() {
    let mut world = with_rule(Restart::Permanent, ExitAction::Stop);
    world.crash("/t/a", 7);
    assert_eq!(after(&world), (CauseClass::Crash, false, State::Stopped));
    world.advance(Duration::from_secs(600));
    assert_eq!(world.row("/t/a").state, State::Stopped);
    world.start("/t/a");
    assert!(world.is_ready("/t/a"));
}

#[test]
fn on_exit_stop_ends_when_the_supervisor_restarts() {
    let mut world = with_rule(Restart::Permanent, ExitAction::Stop);
    world.crash("/t/a", 7);
    world.restart("/t");
    assert!(world.is_ready("/t/a"));
}

#[test]
fn on_exit_escalate_escalates_at_once() {
    let mut world = with_rule(Restart::Permanent, ExitAction::Escalate);
    world.crash("/t/a", 7);
    assert_eq!(world.row("/t").state, State::Failed);
    assert_eq!(world.last("/t").cause.message, "a rule of on_exit");
    assert_eq!(world.last("/t").chain[0].code, Some(7));
}

#[test]
fn on_exit_can_match_a_signal_and_does_not_affect_endings_that_it_does_not_match() {
    let mut world = with_rule(Restart::Permanent, ExitAction::Escalate);
    world.crash("/t/a", 8);
    assert_eq!(after(&world), (CauseClass::Crash, true, State::BackingOff));
    let mut world = World::new(&["n1"]);
    let rule = ExitRule {
        when: ExitMatch::Signal(Signal(10)),
        action: ExitAction::Stop,
    };
    world.apply(&tree(
        "t",
        |_| {},
        vec![process("a", |_, spec| spec.on_exit = vec![rule])],
    ));
    world.exit("/t/a", ExitHow::Signal(Signal(10)), None);
    assert_eq!(world.row("/t/a").state, State::Stopped);
}

#[test]
fn a_child_that_spends_its_own_budget_counts_as_one_crash_of_its_supervisor() {
    let mut world = World::new(&["n1"]);
    let own = process("a", |_, spec| spec.intensity = Some(budget(2, 60)));
    world.apply(&tree("t", |root| root.intensity = budget(1, 60), vec![own]));
    world.crash_times("/t/a", 2);
    assert_eq!(world.last("/t/a").payer, "its own budget: 2 of 2 in 1 m spent");
    world.crash_times("/t/a", 1);
    assert_eq!(
        world.last("/t/a").payer,
        "its own budget, which is spent; budget of /t: 1 of 1 in 1 m spent"
    );
    assert_eq!(world.last("/t/a").cause.message, "3 crashes in 1 m");
    world.crash_times("/t/a", 2);
    assert_eq!(world.row("/t").state, State::Running, "its own account began anew");
    world.crash_times("/t/a", 1);
    assert_eq!(world.row("/t").state, State::Failed);
}

#[test]
fn a_crash_counts_until_exactly_the_end_of_its_window() {
    for (gap, escalated) in [(ms(9_999), 1), (ms(10_000), 0)] {
        let mut world = World::new(&["n1"]);
        world.apply(&tree("t", |root| root.intensity = budget(1, 10), vec![permanent("a")]));
        world.crash("/t/a", 1);
        world.advance(gap);
        world.crash("/t/a", 1);
        assert_eq!(world.count(EventKind::Escalated, "/t"), escalated, "{gap:?}");
    }
}

#[test]
fn the_stored_output_and_error_text_of_an_ending_are_bounded() {
    let mut world = with(Restart::Permanent);
    let flood: String = (0..10_000).map(|line| format!("line {line}\n")).collect();
    world.exit("/t/a", ExitHow::Code(1), Some(&flood));
    let kept = world.last("/t/a").cause.stderr;
    assert_eq!((kept.lines().count(), kept.lines().last()), (20, Some("line 9999")));
    world.advance_to_run("/t/a");
    world.exit("/t/a", ExitHow::Code(1), Some(&"ä".repeat(100_000)));
    assert!(world.last("/t/a").cause.stderr.len() <= 4 << 10);
    world.exit("/t/a", ExitHow::StartFailed("x".repeat(100_000)), None);
    assert!(world.last("/t/a").cause.message.len() < 1_000);
}

#[test]
fn an_exit_report_without_stderr_reuses_the_stderr_of_the_previous_run_on_that_node() {
    let mut world = with(Restart::Permanent);
    world.crash("/t/a", 1);
    world.advance_to_run("/t/a");
    let node = world.node_of("/t/a").expect("it runs");
    world.lose(&node);
    world.settle();
    world.exit("/t/a", ExitHow::Code(2), Some("on the other node\n"));
    world.rejoin(&node);
    world.advance_to_run("/t/a");
    world.exit("/t/a", ExitHow::Code(3), None);
    assert_eq!(world.last("/t/a").cause.stderr, "on the other node\n");
}

#[test]
fn endings_with_different_causes_get_separate_history_entries() {
    let mut world = with(Restart::Permanent);
    world.exit("/t/a", ExitHow::StartFailed("no such program".into()), None);
    world.exit("/t/a", ExitHow::StartFailed("permission denied".into()), None);
    world.restart("/t/a");
    world.stop("/t/a");
    world.start("/t/a");
    world.restart("/t/a");
    let messages: Vec<_> = world.history("/t/a").into_iter().map(|row| row.cause.message).collect();
    assert_eq!(
        messages,
        [
            "could not be started: no such program",
            "could not be started: permission denied",
            "stopped by operator (SIGTERM)",
            "stopped for a restart by operator (SIGTERM)",
        ]
    );
}

#[test]
fn children_that_get_the_stop_signal_of_their_node_count_as_stopped() {
    let mut world = World::new(&["n1"]);
    let children = vec![
        with_restart("a", Restart::Transient),
        permanent("b"),
        permanent("c"),
        permanent("last"),
    ];
    world.apply(&tree("t", |root| root.intensity = budget(0, 10), children));
    world.say("n1", Observation::Leaving);
    for (at, how) in [
        ("/t/a", ExitHow::Signal(Signal::TERM)),
        ("/t/b", ExitHow::Code(0)),
        ("/t/c", ExitHow::Code(143)),
    ] {
        world.exit(at, how, None);
        assert_eq!(
            (world.last(at).cause.class, world.last(at).charged),
            (CauseClass::Stopped, false)
        );
    }
    world.join("n2", 100, &[]);
    world.advance(ms(2_000));
    assert_eq!(world.row("/t").alive, 4);
}

#[test]
fn exits_are_counted_by_their_detailed_cause() {
    let mut world = World::new(&["n1"]);
    world.apply(&tree("t", |_| {}, vec![permanent("a")]));
    for how in [
        ExitHow::Code(0),
        ExitHow::Code(1),
        ExitHow::Signal(Signal::KILL),
        ExitHow::Unready(ms(10)),
    ] {
        world.exit("/t/a", how, None);
        world.advance_to_run("/t/a");
    }
    world.restart("/t/a");
    world.lose("n1");
    let counts: Vec<_> = world
        .member("/t/a")
        .exits
        .iter()
        .map(|(kind, count)| (kind.as_str(), *count))
        .collect();
    assert_eq!(
        counts,
        ["normal", "exit_code", "signal", "not_ready", "stopped", "node_lost"].map(|kind| (kind, 1))
    );
}
