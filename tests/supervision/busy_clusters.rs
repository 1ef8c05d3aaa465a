//! Tests the rules with many children or messages: priorities, parallel stops, and work that is split into steps.

use std::time::Duration;

use pando_protocol::ids::Path;
use pando_protocol::mail::Leftover;
use pando_protocol::message::Change;
use pando_protocol::session::Observation;
use pando_protocol::spec::{MAX_PREFETCH, MailboxSpec, Strategy};
use pando_rules_harness::invariants;
use pando_rules_harness::rules::load::{Load, pool};
use pando_rules_harness::rules::sizes::{running, significant, wide, workers, workers_with};
use pando_rules_harness::rules::specs::{ms, path, permanent, process, tree};
use pando_rules_harness::rules::world::World;
use pando_supervision::parts::{from_parts, parts};
use pando_supervision::{Command, RULES};

/// Lets all steps happen, also on a voter that loads a snapshot now.
fn finish(load: &mut Load) {
    let mut restored = load.clone();
    restored.cluster = from_parts(parts(&load.cluster)).expect("the snapshot loads");
    load.advance(Duration::from_secs(2));
    restored.advance(Duration::from_secs(2));
    assert!(load.cluster == restored.cluster, "the snapshot made a difference");
    assert_eq!(invariants::check(&load.cluster), Ok(()));
}

fn stopping(load: &Load) -> Vec<&str> {
    load.running()
        .map(Path::as_str)
        .filter(|child| load.run(child).stopping.is_some())
        .collect()
}

#[test]
fn a_child_that_lost_its_node_is_placed_before_jobs_that_have_waited_longer() {
    for strategy in [Strategy::OneForOne, Strategy::OneForAll] {
        let mut world = World::default();
        world.join("n1", 2, &[]);
        world.apply(&tree(
            "ok",
            |root| root.strategy = strategy,
            vec![permanent("a"), permanent("b")],
        ));
        world.apply(&wide(5, |_| {}));
        world.lose("n1");
        world.rejoin("n1");
        world.settle();
        assert!(world.is_ready("/ok/a") && world.is_ready("/ok/b"), "{strategy:?}");
    }
}

#[test]
fn waiting_jobs_do_not_take_the_slots_of_lost_children_that_the_rate_limit_delays() {
    let mut load = running(workers(64), 64);
    load.apply(tree("jobs", |_| {}, vec![pool("p", 100, |_, _| {})]));
    load.step(load.loss("n1"));
    load.step(load.join("n1", 64));
    assert_eq!(load.running().count(), 50);
    finish(&mut load);
    assert_eq!(load.running().filter(|child| child.is_within(&path("/t"))).count(), 64);
}

#[test]
fn a_waiting_child_shows_the_current_reason_without_a_new_placement_attempt() {
    let mut world = World::default();
    world.apply(&tree("t", |_| {}, vec![process("a", |_, spec| spec.slots = 3)]));
    world.join("n1", 2, &[]);
    assert_eq!(
        world.row("/t/a").waiting.as_deref(),
        Some("no node can take it: n1 has 2 of 2 slots free, 3 needed")
    );
}

#[test]
fn workers_of_a_pool_stop_side_by_side_and_declared_children_in_reverse_order() {
    let started = running(
        tree(
            "t",
            |_| {},
            vec![permanent("a"), pool("p", 3, |_, _| {}), permanent("z")],
        ),
        5,
    );
    let changes = [
        Change::Stop(path("/t")),
        Change::Restart(path("/t")),
        Change::Delete("t".parse().expect("a name")),
    ];
    for command in changes
        .map(|change| started.write(change))
        .into_iter()
        .chain([started.report("/t/a", Observation::Leaving)])
    {
        let mut load = started.clone();
        load.step(command);
        for expected in [
            &["/t/z"][..],
            &["/t/p/0", "/t/p/1", "/t/p/2"],
            &["/t/p/1", "/t/p/2"],
            &["/t/p/2"],
            &["/t/a"],
        ] {
            assert_eq!(stopping(&load), expected);
            load.step(load.exit(expected[0]));
            assert_eq!(invariants::check(&load.cluster), Ok(()));
        }
    }
}

#[test]
fn a_pool_that_began_to_stop_under_the_older_rules_finishes_after_the_upgrade() {
    let mut load = running(workers(3), 3);
    load.cluster.head.rules = 2;
    load.change(Change::Delete("t".parse().expect("a name")));
    load.step(Command::RaiseRules(RULES));
    for worker in ["/t/p/2", "/t/p/1", "/t/p/0"] {
        assert_eq!(stopping(&load), [worker]);
        load.step(load.exit(worker));
    }
    assert!(load.cluster.members.is_empty());
}

#[test]
fn an_event_names_eight_members_and_counts_the_others() {
    let says = |load: &Load, text: &str| {
        load.cluster
            .events
            .values()
            .any(|event| event.sentence().contains(text))
    };
    for (rules, names) in [(RULES, "c6, c7 and 2 more:"), (2, "c6, c7, c8, c9:")] {
        let mut group = running(wide(10, |root| root.strategy = Strategy::OneForAll), 10);
        group.cluster.head.rules = rules;
        group.step(group.exit("/t/c0"));
        assert!(says(&group, names), "version {rules}");
    }
    let mut jobs = running(significant(10), 10);
    (0..10).for_each(|n| jobs.step(jobs.exit(&format!("/t/c{n}"))));
    assert!(says(&jobs, "/t/c7 and 2 more"));
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow; runs with --profile optimized")]
fn a_large_node_is_filled_and_drained_in_steps() {
    let mut load = running(workers(2_500), 0);
    load.step(load.join("n2", 2_500));
    assert_eq!(load.running().count(), 2_000);
    finish(&mut load);
    assert_eq!(load.running().count(), 2_500);
    load.step(load.join("n3", 2_500));
    load.change(Change::Drain("n2".parse().expect("a name")));
    assert_eq!(stopping(&load).len(), 2_000);
    finish(&mut load);
    assert_eq!(stopping(&load).len(), 2_500);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow; runs with --profile optimized")]
fn many_delays_that_are_due_at_once_end_in_steps() {
    let mut load = running(workers(2_500), 2_500);
    // These are enough nodes to take all children at once.
    (2..52).for_each(|number| load.step(load.join(&format!("n{number}"), 50)));
    load.step(load.loss("n1"));
    let at_once = load.running().count();
    load.cluster.head.now += Duration::from_secs(100);
    load.step(Command::Tick);
    assert_eq!(load.running().count(), at_once + 2_000);
    finish(&mut load);
    assert_eq!(load.running().count(), 2_500);
}

#[test]
fn many_lost_children_wait_for_more_nodes_to_return_without_one_timer_for_each_child() {
    let mut load = Load::new(&[0, 0]);
    load.apply(workers(1_200));
    for node in ["n1", "n2"] {
        load.step(load.loss(node));
    }
    load.step(load.join("n1", 1_200));
    load.advance(ms(500));
    load.step(load.join("n2", 1_200));
    assert_eq!((load.running().count(), load.cluster.timers.len()), (0, 0));
    finish(&mut load);
    assert_eq!(
        load.running()
            .filter(|child| load.run(child.as_str()).node.as_str() == "n2")
            .count(),
        600
    );
}

#[test]
fn many_mailboxes_are_purged_in_steps() {
    let worker = |n| process(&format!("w{n}"), |_, spec| spec.mailbox = Some(MailboxSpec::default()));
    let mut load = running(tree("t", |_| {}, (0..30).map(worker).collect()), 0);
    (0..30).for_each(|n| load.send(&format!("/t/w{n}"), 1_000));
    load.change(Change::DeleteLeaving("t".parse().expect("a name"), Leftover::Purge));
    assert_eq!(
        load.cluster.mail.values().map(|mailbox| mailbox.waiting()).sum::<u64>(),
        18_000
    );
    finish(&mut load);
    assert!(load.cluster.mail.is_empty());
}

#[test]
fn a_backlog_is_handed_out_in_steps() {
    let mut load = running(
        workers_with(
            2,
            MailboxSpec {
                prefetch: MAX_PREFETCH,
                ..MailboxSpec::default()
            },
        ),
        2,
    );
    for worker in ["/t/p/0", "/t/p/1"] {
        load.step(load.ready(worker));
        load.step(load.worker_ready(worker));
    }
    load.change(Change::Pause(path("/t/p")));
    load.send("/t/p", 15_000);
    load.change(Change::Resume(path("/t/p")));
    assert_eq!(load.cluster.mail[&path("/t/p")].in_flight(), 12_000);
    finish(&mut load);
    assert_eq!(load.cluster.mail[&path("/t/p")].in_flight(), 15_000);
}
