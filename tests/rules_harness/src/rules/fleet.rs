//! Simulates an outage of a cluster with many nodes, in the rules alone.
//! The tests count its work, and the benchmark its cluster time.

use std::time::Duration;

use pando_protocol::session::SessionRequest;
use pando_supervision::{Command, EndProof, RULES, next_deadline};

use super::load::{Load, pool};
use super::runner::Runner;
use super::specs::tree;

/// Each node has room for the children of hundreds of others, so that only the rules keep them apart.
const SLOTS: u32 = 10_000;
/// The leader grants 200 sessions per second.
const GRANT_EVERY: Duration = Duration::from_millis(5);

/// A cluster with the nodes `n1`, `n2` and so on. Each runs one worker of each pool.
pub fn running(nodes: u32, pools: u32) -> Load {
    let mut load = Load::new(&[]);
    (1..=nodes).for_each(|number| join(&mut load, &format!("n{number}")));
    for number in 0..pools {
        load.apply(tree(&format!("t{number}"), |_| {}, vec![pool("p", nodes, |_, _| {})]));
    }
    place_all(&mut load);
    load
}

/// Grants a session to a node, which reports all its earlier ones as over.
pub fn join(load: &mut Load, node: &str) {
    let runner = Runner::new(node, SLOTS, &[]);
    let earlier = load
        .cluster
        .nodes
        .get(&runner.name)
        .into_iter()
        .flat_map(|node| node.sessions.keys().copied());
    let request = SessionRequest {
        nonce: load.cluster.head.next_session,
        ..runner.request(earlier.collect())
    };
    load.step(Command::GrantKnownSession {
        request,
        rules: RULES,
        enforces: None,
    });
}

/// Ends all leases.
pub fn lose_all(load: &mut Load) {
    let ends = load
        .cluster
        .nodes
        .iter()
        .filter_map(|(name, node)| Some((name.clone(), node.current?, EndProof::Lease)));
    load.step(Command::EndSessions(ends.collect()));
}

/// Lets all nodes return. The result is the cluster time until every child is assigned.
pub fn return_all(load: &mut Load) -> Duration {
    let began = load.cluster.head.now;
    for name in load.cluster.nodes.clone().keys() {
        load.advance(GRANT_EVERY);
        join(load, name.as_str());
    }
    place_all(load);
    load.cluster.head.now - began
}

/// Lets time pass until no child waits.
pub fn place_all(load: &mut Load) {
    while !load.cluster.placement.waiting().is_empty() {
        let due = next_deadline(&load.cluster).expect("the waiting children have a timer");
        load.advance(due.saturating_sub(load.cluster.head.now));
    }
}
