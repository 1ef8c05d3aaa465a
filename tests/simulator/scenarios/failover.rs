//! Simulates failovers that must always be tested, or that need stricter checks than the random schedules have.
//!
//! Seed 2 has three voters and the agent n4. Seed 6 has a small log too, and seed 8 has five voters.

use std::collections::BTreeSet;

use crate::{assert_in_order, simulate};

const LEADS: &str = "this node leads";
const GRANTED: &str = "a session is granted";
const SILENT: &str = "silent beyond its lease";
const HEALED: &str = "all faults have ended";

/// The lines from the first fault on that contain `text`.
fn lines_with<'a>(trace: &'a str, text: &str) -> Vec<&'a str> {
    trace
        .lines()
        .skip_while(|line| !line.contains("FAULT"))
        .filter(|line| line.contains(text))
        .collect()
}

/// The node that has written a line.
fn node_of(line: &str) -> &str {
    line.split_whitespace().nth(1).unwrap().trim_end_matches(':')
}

/// Expects that only nodes which a fault of this kind has hit lose a child or a session.
#[track_caller]
fn assert_only_victims_suffer(trace: &str, kinds: &[&str]) {
    let faults = lines_with(trace, "FAULT")
        .into_iter()
        .filter(|line| kinds.iter().any(|kind| line.contains(kind)));
    let victims = BTreeSet::from_iter(faults.filter_map(|line| line.rsplit(' ').next()));
    for line in [lines_with(trace, "ends: Signal"), lines_with(trace, GRANTED)].concat() {
        assert!(victims.contains(node_of(line)), "`{line}` in:\n{trace}");
    }
}

#[test]
fn the_leader_may_be_killed_again_and_again_while_clients_write() {
    let trace = simulate("--seeds 2 --seconds 1 --faults 0+100:kill:leader 900+100:kill:leader 1800+500:kill:leader");
    assert_in_order(&trace, &[LEADS, "FAULT", LEADS, "FAULT", LEADS, HEALED]);
    assert_only_victims_suffer(&trace, &["kill"]);
}

#[test]
fn a_transfer_and_a_short_pause_of_the_leader_restart_no_child() {
    // One of the two transfers goes to a node that does not lead. The pause is longer than an election.
    let trace = simulate("--seeds 2 --seconds 4 --faults 0+1:transfer:n2 300+1:transfer:n3 600+900:pause:leader");
    assert_in_order(&trace, &[LEADS, "pause:leader hits n3", LEADS, HEALED]);
    assert_only_victims_suffer(&trace, &[]);
}

#[test]
fn a_leader_that_restarts_on_slow_disks_costs_the_other_nodes_no_child() {
    for fault in ["shutdown", "kill"] {
        let trace = simulate(&format!(
            "--seeds 2 --seconds 1 --faults 0+4000:slow-disk:all:200 300+2500:{fault}:leader"
        ));
        assert_in_order(&trace, &[fault, LEADS, HEALED]);
        assert_only_victims_suffer(&trace, &[fault]);
    }
}

#[test]
fn a_voter_with_a_fast_disk_waits_for_the_vote_of_a_slow_one() {
    // The first voter by name campaigns first.
    for slow in ["n1", "n2"] {
        let faults = format!("0+1:transfer:n3 400+6000:slow-disk:{slow}:1000 500+5900:kill:leader");
        let trace = simulate(&format!("--seeds 2 --seconds 1 --faults {faults}"));
        assert_in_order(&trace, &["kill:leader hits n3", LEADS, HEALED]);
    }
}

#[test]
fn five_voters_go_on_without_two() {
    let trace = simulate("--seeds 8 --seconds 1 --faults 0+1500:kill:n1 0+1500:kill:n2");
    assert!(trace.contains("voters: 5"), "{trace}");
    assert_in_order(&trace, &["/site/server/0 starts", HEALED]);
    assert_only_victims_suffer(&trace, &["kill"]);
}

#[test]
fn a_leader_without_a_majority_for_several_leases_gets_only_one_new_session() {
    // The run goes on until a second session, which nobody would begin, would have ended.
    let trace = simulate("--seeds 2 --seconds 10 --faults 0+1:transfer:n1 300+6500:kill:n2 300+6500:kill:n3");
    assert_in_order(
        &trace,
        &["n1: nothing is left of session", "n2: the node starts", GRANTED],
    );
    assert_eq!(
        lines_with(&trace, GRANTED)
            .iter()
            .filter(|line| node_of(line) == "n1")
            .count(),
        1,
        "{trace}"
    );
    assert!(
        !lines_with(&trace, SILENT).iter().any(|line| line.contains("node=n1")),
        "{trace}"
    );
}

#[test]
fn a_wiped_leader_is_replaced_and_then_counts_for_the_majority() {
    let trace =
        simulate("--seeds 2 --seconds 1 --faults 0+1:transfer:n1 300+100:wipe:n1 5000+1:transfer:n2 5300+900:kill:n2");
    assert_in_order(
        &trace,
        &["a member that lost its data is replaced", "kill:n2 hits", LEADS, HEALED],
    );
}

#[test]
fn a_voter_that_was_away_catches_up_by_a_snapshot_and_a_power_cut_of_all_loses_nothing() {
    let trace = simulate("--seeds 6 --seconds 1 --faults 0+1:transfer:n1 300+3000:kill:n3 4500+100:power:all");
    assert_in_order(&trace, &["replaced the state with a snapshot", "power:all", LEADS]);
}

#[test]
fn a_follower_on_a_thin_link_catches_up() {
    // It gets the large message while its link is thin, because nothing else commits after the kill.
    let faults = "0+1:transfer:n1 300+4000:thin:n3:10 400+1:large:all:1000 2000+2300:kill:n2";
    let trace = simulate(&format!("--seeds 2 --seconds 1 --faults {faults}"));
    assert_in_order(&trace, &["kill:n2 hits", "/site/server/1 starts", HEALED]);
    assert_only_victims_suffer(&trace, &["kill"]);
}

#[test]
fn lost_packets_and_a_partition_of_half_a_lease_end_nothing() {
    let trace = simulate("--seeds 2 --seconds 5 --faults 0+1:transfer:n1 300+2500:loss:n4:5 3000+1000:isolate:n3");
    assert_in_order(&trace, &["loss:n4", "isolate:n3", HEALED]);
    assert_only_victims_suffer(&trace, &[]);
}

#[test]
fn a_cut_of_either_direction_ends_the_lease_of_an_agent() {
    let outgoing = [1, 2, 3].map(|voter| format!("0+3000:one-way:n4:{voter}"));
    let incoming = [1, 2, 3].map(|voter| format!("0+3000:one-way:n{voter}:4"));
    for faults in [outgoing, incoming] {
        let trace = simulate(&format!("--seeds 2 --seconds 4 --faults {}", faults.join(" ")));
        assert_in_order(&trace, &["n4: nothing is left of session", GRANTED]);
        assert!(
            lines_with(&trace, "ends: Signal")
                .iter()
                .all(|line| node_of(line) == "n4"),
            "{trace}"
        );
    }
}

#[test]
fn nodes_with_a_broken_link_to_the_leader_keep_their_children() {
    let trace = simulate("--seeds 2 --seconds 1 --faults 0+1:transfer:n1 300+4500:cut:n1:3 300+4500:one-way:n4:1");
    assert_in_order(&trace, &["the voter n3 gets no log", HEALED]);
    assert_only_victims_suffer(&trace, &[]);
}

#[test]
fn a_node_takes_another_detour_if_either_hop_of_the_first_one_breaks() {
    for hop in ["power:n3", "cut:n3:1"] {
        let trace = simulate(&format!(
            "--seeds 506024 --seconds 2 --faults 165+2500:one-way:n2:1 685+1900:{hop}"
        ));
        assert!(
            lines_with(&trace, "ends: Signal")
                .iter()
                .all(|line| node_of(line) == "n3"),
            "{trace}"
        );
    }
}

#[test]
fn repeated_acknowledgements_do_not_hide_a_broken_link() {
    let faults = "0+2000:thin:all:10 250+1:large:all:1000 373+1627:one-way:n3:1";
    assert_only_victims_suffer(&simulate(&format!("--seeds 501825 --seconds 2 --faults {faults}")), &[]);
}

#[test]
fn a_large_entry_for_four_followers_on_a_thin_link_costs_no_election() {
    let trace = simulate("--seeds 507045 --seconds 2 --faults 0+2000:thin:all:10 250+1:large:all:1000");
    assert!(lines_with(&trace, LEADS).is_empty(), "{trace}");
}
