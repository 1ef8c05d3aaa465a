//! Tests stored leases, and the loss and return of many nodes.

use std::time::Duration;

use pando_protocol::session::{Ending, MAX_STORED_LEASE, Observation};
use pando_rules_harness::invariants;
use pando_rules_harness::rules::fleet;
use pando_rules_harness::rules::load::Load;
use pando_rules_harness::rules::specs::{ms, permanent, tree, written};
use pando_supervision::Command;
use pando_supervision::cluster::Session;

fn session<'a>(load: &'a Load, node: &str) -> &'a Session {
    let node = &load.cluster.nodes[&node.parse::<pando_protocol::ids::NodeName>().unwrap()];
    &node.sessions[&node.current.unwrap()]
}

#[test]
fn a_new_session_gets_the_advised_lease_if_its_node_supports_that_and_keeps_it_until_a_report() {
    let load = &mut fleet::running(1, 1);
    load.step(Command::AdviseLease(ms(10_000)));
    fleet::join(load, "new");
    let Command::GrantKnownSession { request, .. } = load.join("old", 1) else {
        unreachable!("a grant")
    };
    load.step(Command::GrantSession(request));
    load.step(Command::AdviseLease(Duration::ZERO));
    assert_eq!(
        ["n1", "new", "old"].map(|node| session(load, node).lease.as_secs()),
        [0, 10, 0]
    );
    load.step(load.report("/t0/p/0", Observation::Lease(Duration::MAX)));
    assert_eq!(session(load, "n1").lease, MAX_STORED_LEASE);
}

#[test]
fn placement_ranks_a_node_with_late_beats_behind_an_avoided_node_until_it_beats_again() {
    let load = &mut fleet::running(2, 1);
    fleet::join(load, "n2");
    let run = load.run("/t0/p/0").clone();
    for (name, is_late, chosen) in [("a", true, "n2"), ("b", false, "n1")] {
        load.step(Command::NoteLate(vec![(run.node.clone(), run.session, is_late)]));
        load.apply(tree(name, |_| {}, vec![permanent("c")]));
        assert_eq!(load.run(&format!("/{name}/c")).node.as_str(), chosen);
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow; runs with --profile optimized")]
fn after_an_outage_each_node_gets_its_children_back_and_none_is_assigned_twice() {
    let before = fleet::running(120, 10);
    for has_leader_noticed in [true, false] {
        let load = &mut before.clone();
        if has_leader_noticed {
            fleet::lose_all(load);
        }
        assert!(fleet::return_all(load) < ms(1_100));
        assert_eq!(
            load.cluster.head.next_incarnation - before.cluster.head.next_incarnation,
            1_200
        );
        assert!(load.running().eq(before.running()));
        assert_eq!(invariants::check(&load.cluster), Ok(()));
    }
}

#[test]
fn a_node_that_keeps_failing_does_not_keep_the_children_of_lost_nodes_waiting() {
    let load = &mut fleet::running(120, 1);
    fleet::lose_all(load);
    fleet::join(load, "n1");
    for _ in 0..12 {
        fleet::join(load, "n2");
        load.advance(ms(500));
    }
    assert!(session(load, "n1").assigned.len() >= 60);
    assert_eq!(invariants::check(&load.cluster), Ok(()));
}

#[test]
fn a_node_takes_lost_children_at_a_limited_rate_and_leaves_a_share_to_nodes_that_come_later() {
    let load = &mut fleet::running(20, 40);
    fleet::lose_all(load);
    fleet::join(load, "n1");
    for started in [50, 100] {
        load.advance(ms(1_000));
        assert_eq!(load.running().count(), started);
    }
    (2..=20).for_each(|number| fleet::join(load, &format!("n{number}")));
    load.advance(ms(5_000));
    assert_eq!((load.running().count(), session(load, "n1").assigned.len()), (800, 350));
    assert_eq!(invariants::check(&load.cluster), Ok(()));
}

#[test]
fn the_children_of_several_lost_nodes_do_not_share_one_limit_on_the_start_rate() {
    let load = &mut fleet::running(10, 100);
    fleet::lose_all(load);
    assert!(fleet::return_all(load) < ms(3_000));
}

/// A cluster whose only node has lost its lease, with 200 workers that may still run there.
fn cut_off_with_copies() -> Load {
    let mut load = fleet::running(1, 0);
    load.apply(written(
        "name = 't'",
        &[("p", "count = 200\non_disconnect = 'continue'")],
    ));
    fleet::place_all(&mut load);
    for index in 0..200 {
        load.step(load.ready(&format!("/t/p/{index}")));
    }
    fleet::lose_all(&mut load);
    load
}

#[test]
fn a_node_that_returns_without_its_copies_starts_them_at_the_limited_rate() {
    let load = &mut cut_off_with_copies();
    load.advance(ms(300_000));
    fleet::join(load, "n1");
    load.advance(ms(1_000));
    assert_eq!(load.running().count(), 100);
    assert_eq!(invariants::check(&load.cluster), Ok(()));
}

#[test]
fn copies_that_outlive_an_outage_do_not_delay_other_starts_on_their_node() {
    let load = &mut cut_off_with_copies();
    let copies = load
        .cluster
        .members
        .keys()
        .filter_map(|path| Some((path.clone(), load.cluster.copy_of(path)?)));
    let runs = Vec::from_iter(copies.map(|(path, copy)| Ending {
        path,
        incarnation: copy.incarnation,
        stop: None,
    }));
    fleet::join(load, "n1");
    let (node, returned) = load.cluster.nodes.get_min().cloned().unwrap();
    assert_eq!(returned.booked_until, load.cluster.head.now + ms(4_000));
    let observation = Observation::Kept {
        sessions: Vec::new(),
        runs,
    };
    load.step(Command::Observe {
        node: node.clone(),
        session: returned.current.unwrap(),
        number: 1,
        observation,
    });
    assert_eq!(load.running().count(), 200);
    // Only the 50 starts remain that were ordered before the report.
    assert_eq!(
        load.cluster.nodes[&node].booked_until,
        load.cluster.head.now + ms(1_000)
    );
}
