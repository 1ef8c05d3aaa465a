//! Tests how long a planned stop waits, what ends the wait, and what happens meanwhile.

use pando_protocol::ids::NodeName;
use pando_protocol::spec::Signal;
use pando_rules_harness::rules::jobs::{PERIOD, due_command};
use pando_supervision::{EventKind, mail};

use super::*;
use crate::sleep::{holds, mailbox};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn a_worker_whose_key_count_is_added_may_finish() {
    let mut world = running(&spec(&[("w", WORKER)]));
    world.apply(&spec(&[("w", POOL)]));
    finish(&mut world, "/t/w");
    assert!(is_whole(&world) && world.is_ready("/t/w/1"));
}

#[test]
fn the_newest_spec_decides_the_time_but_a_wait_that_has_begun_keeps_its_own() {
    let version = |time: &str| spec(&[("w", &format!("mailbox.finish_within = '{time}'\ncwd = '{time}'"))]);
    let mut world = running(&version("1m"));
    for time in ["10m", "1h", "1s"] {
        world.apply(&version(time));
        assert_eq!(finish_time(&world, "/t/w"), Some(TEN_MINUTES), "{time}");
    }
}

#[test]
fn the_crash_of_a_finishing_worker_costs_no_budget_and_no_attempt_unless_it_has_reported_a_hang() {
    for (is_restarted, how, reports_hang, budget, attempts) in [
        (false, ExitHow::Code(1), false, None, 1),
        (true, ExitHow::Code(1), false, Some(0), 0),
        (true, ExitHow::Signal(Signal::KILL), false, Some(0), 0),
        (true, ExitHow::Hung(SECOND), false, Some(0), 0),
        (true, ExitHow::Hung(SECOND), true, Some(0), 1),
    ] {
        let mut world = running(&spec(&[("w", "count = 1\nmailbox = {}\nupdate = false")]));
        send(&mut world, "/t/w", "long");
        if is_restarted {
            world.restart("/t/w/0");
        }
        let (run, hand) = (world.run("/t/w/0").unwrap().clone(), holds(&world, 0)[0]);
        let runner = world.sim.runners.get_mut(&run.node).unwrap();
        runner.exit(run.incarnation, how, None, world.sim.now, &mut world.sim.copies);
        runner.accuse(vec![hand], Vec::new());
        if reports_hang {
            runner.report_hang(hand, "it hung");
        }
        world.advance(SECOND * 30);
        let rows = mail::report::mailboxes(&world.sim.cluster, None).unwrap();
        assert_eq!(rows[0].charged, attempts, "{is_restarted} {reports_hang}");
        assert!(budget.is_none_or(|budget| world.charged("/t") == budget));
        assert_eq!(mailbox(&world).in_flight(), 1, "the message starts again");
    }
}

#[test]
fn an_escalation_does_not_wait_and_ends_a_wait_that_is_under_way() {
    for is_restarted in [false, true] {
        let mut world = running(&site("when_spent = 'escalate'\nintensity.max_restarts = 0"));
        if is_restarted {
            world.restart("/t/w/0");
        }
        world.crash("/t/web", 1);
        world.settle();
        assert!(world.run("/t/w/0").is_none() && world.run("/t/w/1").is_none());
    }
}

#[test]
fn the_loss_of_its_node_ends_the_wait_for_a_worker() {
    let mut world = running(&spec(&[("w", WORKER), ("web", "")]));
    world.restart("/t");
    assert_ne!(world.node_of("/t/w"), world.node_of("/t/web"));
    world.lose(&world.node_of("/t/w").unwrap());
    world.advance(SECOND * 5);
    assert!(is_whole(&world));
}

#[test]
fn the_end_of_a_job_or_a_temporary_child_does_not_end_the_wait_of_its_supervisor() {
    for (keys, waits) in [
        ("", false),
        ("job = true\nretries = 1", true),
        ("restart = 'temporary'", true),
    ] {
        let mut world = running(&spec(&[("w", WORKER), ("x", keys)]));
        world.restart("/t");
        world.crash("/t/x", 1);
        world.advance(SECOND * 60);
        assert_eq!(is_finishing(&world, "/t/w"), waits, "{keys}");
        assert_eq!(world.run("/t/x").is_none(), waits, "{keys}");
    }
}

#[test]
fn a_deploy_that_restarts_another_member_ends_the_wait_of_their_supervisor() {
    let mut world = running(&spec(&[("w", WORKER), ("web", "")]));
    let before = run_number(&world, "/t/web");
    world.restart("/t");
    world.apply(&spec(&[("w", WORKER), ("web", "cwd = 'new'")]));
    world.advance(SECOND * 5);
    assert!(is_whole(&world) && run_number(&world, "/t/web") > before);
}

#[test]
fn a_supervisor_that_waits_for_its_workers_starts_no_cron_job() {
    for (restarted, runs) in [("/t/w", 1), ("/t", 0)] {
        let mut world = running(&spec(&[("w", WORKER), ("cron", "cron = '* * * * *'")]));
        world.restart(restarted);
        for _ in 0..2 {
            while let Some(command) = due_command(&world.sim) {
                world.command(command);
            }
            world.advance(Duration::from_millis(PERIOD));
        }
        assert!(is_finishing(&world, "/t/w"));
        assert_eq!(world.count(EventKind::ChildStarted, "/t/cron"), runs, "{restarted}");
    }
}

#[test]
fn a_supervisor_that_waits_for_a_worker_still_counts_as_ready() {
    let back = "[[children]]\nid = 'back'\nchildren = [{ id = 'w', command = ['w'], mailbox = {} }]";
    for (strategy, web) in [("one_for_one", "after = 'back'"), ("rest_for_one", "")] {
        let root = format!("name = 't'\nstrategy = '{strategy}'\n{back}");
        let mut world = running(&written(&root, &[("web", web)]));
        world.restart("/t/back");
        world.crash("/t/web", 1);
        world.advance(SECOND * 5);
        assert!(
            is_finishing(&world, "/t/back/w") && world.is_ready("/t/web"),
            "{strategy}"
        );
    }
}

#[test]
fn the_mailbox_with_the_oldest_message_stops_first_the_others_serve_and_all_start_together() {
    for [older, newer] in [["/t/a", "/t/b"], ["/t/b", "/t/a"]] {
        let mut world = running(&spec(&[("a", WORKER), ("b", WORKER)]));
        send(&mut world, older, "first");
        world.advance(SECOND);
        send(&mut world, newer, "second");
        world.restart("/t");
        send(&mut world, newer, "third");
        assert_eq!(world.sim.cluster.mailbox(&path(newer)).unwrap().in_flight(), 2);
        finish(&mut world, older);
        world.advance(SECOND * 60);
        assert!(world.run(older).is_none());
        finish(&mut world, newer);
        assert!(is_whole(&world));
    }
}

#[test]
fn mailboxes_with_a_service_stop_last_and_those_named_in_after_before_them() {
    let service = format!("{WORKER}\nports.http = 'auto'\nservice = 8080");
    let children = [
        ("plain", WORKER),
        ("named", WORKER),
        ("served", &service),
        ("web", "after = 'named'"),
    ];
    let mut world = running(&spec(&children));
    // The ages of the messages alone would give the opposite order.
    for worker in ["/t/served", "/t/named", "/t/plain"] {
        send(&mut world, worker, "long");
        world.advance(SECOND);
    }
    world.restart("/t");
    let order = ["/t/plain", "/t/named", "/t/served"];
    for next in order {
        assert_eq!(
            order.map(|worker| is_finishing(&world, worker)),
            order.map(|worker| worker == next)
        );
        finish(&mut world, next);
    }
    assert!(is_whole(&world));
}

#[test]
fn a_starting_group_does_not_start_a_worker_again_that_has_stopped_first() {
    let text = "name = 't'\n\
        [[children]]\nid = 'g'\nstrategy = 'one_for_all'\n\
        [[children.children]]\nid = 'a'\ncommand = ['true']\nmailbox = {}\n\
        [[children.children]]\nid = 'b'\ncommand = ['true']\nmailbox = {}\n\
        [[children]]\nid = 'web'\ncommand = ['true']";
    let mut world = running(&spec_of(text));
    let [first, web] = ["/t/g/a", "/t/web"].map(|child| world.node_of(child).unwrap());
    world.crash("/t/g/a", 1);
    world.settle();
    world.silence(&first);
    world.silence(&web);
    world.advance(SECOND);
    assert!(world.run("/t/g/a").is_some() && world.run("/t/g/b").is_none());
    world.stop("/t");
    world.sim.silent.remove(&first.parse::<NodeName>().unwrap());
    world.advance(SECOND);
    assert!(
        world.run("/t/web").is_some(),
        "the stop still waits for the silent node"
    );
    assert!(world.run("/t/g/a").is_none() && world.run("/t/g/b").is_none());
}
