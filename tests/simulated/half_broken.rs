//! Nodes that are broken in part, with the checks of `--varied`.
//!
//! Seed 3 has three voters and the agent n4. The pool with `"continue"` runs on n3 and n4, and takes 4 s to start.

use crate::{assert_in_order, simulate};

fn with_faults(faults: &str) -> String {
    simulate(&format!("--varied --seeds 3 --seconds 1 --faults {faults}"))
}

#[test]
fn an_agent_answers_quickly_although_the_first_voter_is_dead_or_cut_off_from_the_others() {
    for fault in ["300+5500:kill:n1", "300+5500:cut:n1:2 300+5500:cut:n1:3"] {
        let trace = with_faults(&format!("0+1:transfer:n3 {fault}"));
        assert_in_order(&trace, &["all faults have ended", "all is well"]);
    }
}

#[test]
fn a_leader_whose_disk_hangs_across_an_election_relays_requests_and_reports_no_old_troubles() {
    let trace = with_faults("0+1:transfer:n1 300+7000:freeze:n1 600+900:isolate:n1");
    assert_in_order(&trace, &["isolate:n1", "this node leads", "the disk of n1 is slow", "all faults have ended"]);
    assert!(
        !trace.contains("the leader n1 has committed nothing") && !trace.contains("the voter n3 gets no log"),
        "{trace}"
    );
}

#[test]
fn a_copy_that_serves_goes_on_if_its_node_returns_before_the_replacement_is_ready() {
    let trace = with_faults("0+1:transfer:n1 300+3000:isolate:n3 300+3000:isolate:n4");
    assert_in_order(&trace, &["/web/web/0 starts", "all faults have ended", "/web/web/0 ends"]);
    assert!(!trace.contains("n3: /web/web/0 ends") && !trace.contains("n4: /web/web/1 ends"), "{trace}");
}
