//! Simulates upgrades in place.

use super::{assert_in_order, simulate};

#[test]
fn a_slow_handover_keeps_the_session_and_its_children_although_the_leader_dies() {
    let trace = simulate("--seeds 2 --seconds 1 --faults 0+1:handover:n2:5000 1500+500:kill:leader");
    assert_in_order(
        &trace,
        &[
            "n2: the node replaces",
            "this node leads",
            "n2: the new program starts",
            "Done { kept: 1 }",
        ],
    );
    assert!(!trace.contains("n2: nothing is left"), "{trace}");
}

#[test]
fn the_children_of_a_node_that_dies_during_a_handover_start_again_at_once() {
    let trace = simulate("--seeds 2 --seconds 1 --faults 0+1:handover:n2:5000 1500+500:kill:n2");
    assert_in_order(
        &trace,
        &["n2: the node replaces", "the obituary of session", "all is well"],
    );
}

#[test]
fn the_guard_fences_a_new_program_that_hangs() {
    let trace = simulate("--seeds 2 --seconds 1 --faults 0+1:handover:n2:62000");
    assert_in_order(
        &trace,
        &[
            "n2: nothing is left",
            "silent beyond its lease",
            "outcome=Failed",
            "all is well",
        ],
    );
}

#[test]
fn a_node_cancels_its_handover_if_it_cannot_extend_its_lease() {
    let trace = simulate("--seeds 2 --seconds 3 --faults 0+3000:isolate:n4 1+1:handover:n4:1");
    assert_in_order(&trace, &["the handover is cancelled", "all is well"]);
    assert!(!trace.contains("replaces its program"), "{trace}");
}

#[test]
fn a_container_that_restarts_during_its_handover_must_wait_for_the_long_lease() {
    let trace = simulate("--seeds 2 --seconds 14 --faults 0+1:handover:n4:65000 1500+100:power:n4");
    assert_in_order(
        &trace,
        &["n4: the node replaces", "silent beyond its lease", "all is well"],
    );
}

#[test]
fn a_node_that_was_cut_off_while_it_extended_its_lease_does_not_wait_for_that_lease() {
    // A worker of the web pool survives on n1, so its old session is not over.
    let trace =
        simulate("--seeds 1 --parts web --seconds 1 --faults 0+1:handover:n1:1000 0@lease,10+2500:isolate:there");
    assert_in_order(
        &trace,
        &["the handover is cancelled", "a session is granted", "all is well"],
    );
}
