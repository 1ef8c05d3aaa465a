//! Simulates leaders whose log keeps stalling. Seed 2 has three voters.

use crate::{assert_in_order, simulate};

const HANDS_OVER: &str = "its log keeps stalling and another voter is faster";

#[test]
fn a_leader_steps_down_if_it_is_starved_or_has_a_thin_link() {
    for faults in [
        "0+7000:starve:leader:100",
        "0+7000:starve:leader:100 1+1:large:all:1000",
        "0+7000:thin:leader:2 1+1:large:all:1000",
    ] {
        let trace = simulate(&format!("--seeds 2 --seconds 1 --faults {faults}"));
        assert_in_order(&trace, &[HANDS_OVER, "this node leads", "all faults have ended"]);
        assert!(!trace.contains("silent beyond its lease"), "{trace}");
    }
}

#[test]
fn a_leader_stays_if_the_other_voters_are_as_slow_or_too_few() {
    for faults in [
        "0+5000:starve:all:100",
        "0+5000:slow-disk:all:250",
        "0+5000:kill:n3 0+5000:thin:leader:2 1+1:large:all:1000",
        "0+5000:thin:all:5 1+1:large:all:1000",
    ] {
        let trace = simulate(&format!("--seeds 2 --seconds 1 --faults {faults}"));
        assert!(!trace.contains(HANDS_OVER), "{trace}");
    }
}

#[test]
fn a_leader_stays_if_only_two_of_four_voters_could_elect_another() {
    let faults = "0+14000:promote:n4 4000+8000:freeze:n4 4000+8000:starve:leader:100";
    let trace = simulate(&format!("--seeds 2 --seconds 1 --faults {faults}"));
    assert_in_order(&trace, &["this node is a voter", "freeze:n4 hits"]);
    assert!(!trace.contains(HANDS_OVER), "{trace}");
}
