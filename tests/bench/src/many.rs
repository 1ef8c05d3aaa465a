//! Measures 10,000 children: their memory in a voter, and how fast their starts are committed and they are read.
//!
//! Three [`Agents`] play them.

use std::fmt::Write as _;
use std::time::Instant;

use super::agents::{Agents, PLACE};
use super::cost::pss_bytes;
use super::measured::Measured;
use super::rows::Row;
use pando_tests::cluster::Cluster;

const CHILDREN: usize = 10_000;
const AGENTS: u32 = 3;
/// A spec has at most 1 MiB, so they stand in several trees.
const TREES: usize = 10;
/// Children of one supervisor: nobody writes a flat list of ten thousand.
const EACH: usize = 100;
/// So often the tree is read.
const READS: usize = 5;

/// Applies the tree, waits until it is whole, and looks.
pub async fn run() -> Measured {
    let mut cluster = super::cluster().await;
    let _agents = Agents::start(&mut cluster, 0..AGENTS).await;
    let memory = |cluster: &mut Cluster| cluster.nodes().map(|node| pss_bytes(node.pid())).collect::<Vec<u64>>();
    let (before, term) = (memory(&mut cluster), cluster.status().await.term);
    let began = Instant::now();
    for number in 0..TREES {
        cluster.apply(&tree(number)).await;
    }
    for number in 0..TREES {
        cluster.whole(&format!("/t{number}")).await;
    }
    let took = began.elapsed();
    let each = memory(&mut cluster)
        .into_iter()
        .zip(before)
        .map(|(now, then)| now.saturating_sub(then));
    let mut measured = Measured::default();
    measured.put(
        Row::TreeMemory,
        each.max().unwrap_or_default() as f64 / 1e3 / CHILDREN as f64,
    );
    measured.put(Row::TreeStarts, CHILDREN as f64 / took.as_secs_f64());
    for _ in 0..READS {
        let asked = Instant::now();
        let rows = cluster.tree().await.len();
        measured.put(Row::TreeAnswer, asked.elapsed().as_secs_f64() * 1e3);
        if rows < CHILDREN {
            measured.faults.push(format!("the tree has {rows} rows"));
        }
    }
    // What is done for so many children at once must not hold up heartbeats.
    measured
        .notes
        .push(format!("{} elections", cluster.status().await.term - term));
    measured
}

/// Supervisors with a hundred children each, all of which need a node that starts nothing.
fn tree(number: usize) -> String {
    let mut text = format!("name = \"t{number}\"\n");
    for group in 0..CHILDREN / TREES / EACH {
        _ = writeln!(text, "[[children]]\nid = \"g{group}\"\n");
        for child in 0..EACH {
            _ = writeln!(
                text,
                "[[children.children]]\nid = \"c{child}\"\ncommand = [\"/bin/worker\"]\n{PLACE}"
            );
        }
    }
    text
}
