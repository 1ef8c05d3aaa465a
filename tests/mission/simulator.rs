//! Tests that the simulator is deterministic, and that a simulated node that is cut off is fenced.

use crate::running::{assert_in_order, simulate, simulate_with_logs};

#[test]
fn two_runs_of_one_seed_give_the_same_trace_and_the_same_packets_with_or_without_logs() {
    let run = |filter| {
        let faults = "0+3000:loss:n2:10 300+900:kill:leader 700+2200:power:n3";
        let text = simulate_with_logs(&format!("--seeds 2 --seconds 3 --faults {faults}"), filter);
        // The last line has the digest of all packets, and then the speed.
        let lines = text.rsplit_once(" simulated seconds").unwrap().0.lines();
        Vec::from_iter(lines.filter(|line| !line.contains(" pando_"))).join("\n")
    };
    let first = run("off");
    assert!(first.contains("the obituary of session"), "{first}");
    assert_eq!(first, run("pando=info"));
}

#[test]
fn a_leader_that_is_cut_off_renews_no_lease() {
    let trace = simulate("--seeds 2 --seconds 4 --faults 0+3000:isolate:leader");
    assert_in_order(&trace, &["this node leads", "ends: Signal", "silent beyond its lease"]);
}

#[test]
fn a_node_that_is_cut_off_kills_its_children_although_its_guard_hangs() {
    let trace = simulate("--seeds 2 --seconds 4 --faults 0+3000:isolate:n2 1400+1600:pause-guard:n2");
    assert_in_order(&trace, &["the guard is late", "silent beyond its lease"]);
}
