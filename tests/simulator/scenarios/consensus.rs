//! Simulates elections, replication and the replacement of voters. Seed 2 has three voters, and n1 leads.

use crate::{assert_in_order, simulate};

/// The shortest election timeout, in milliseconds. An election that ends sooner did not wait for it.
const ELECTION_TIMEOUT: u64 = 150;
/// The lease, in milliseconds.
const LEASE: u64 = 2_000;

/// The virtual time and the node of the first line with this text, from the first fault on.
#[track_caller]
fn first<'t>(trace: &'t str, text: &str) -> (u64, &'t str) {
    let line = trace
        .lines()
        .skip_while(|line| !line.contains("FAULT"))
        .find(|line| line.contains(text));
    let mut words = line
        .unwrap_or_else(|| panic!("`{text}` is missing in:\n{trace}"))
        .split_whitespace();
    (
        words.next().unwrap().parse().unwrap(),
        words.next().unwrap().trim_end_matches(':'),
    )
}

#[test]
fn a_dead_leader_is_replaced_before_any_timeout_although_the_first_candidate_lacks_the_last_entry() {
    // The client sends a message at 300 ms, and n2 does not get its entry.
    let trace = simulate("--seeds 2 --seconds 2 --faults 290+30:one-way:n1:2 320+500:kill:n1");
    let ((killed, _), (elected, winner)) = (first(&trace, ":kill:"), first(&trace, "this node leads"));
    assert_eq!((first(&trace, "taking over").1, winner), ("n2", "n3"), "{trace}");
    assert!(elected - killed < ELECTION_TIMEOUT, "{trace}");
}

#[test]
fn a_leader_that_is_only_silent_is_left_to_the_election_timeout() {
    let trace = simulate("--seeds 2 --seconds 2 --faults 0+1000:pause:leader");
    let ((paused, _), (elected, _)) = (first(&trace, "FAULT"), first(&trace, "this node leads"));
    assert!(
        elected - paused >= ELECTION_TIMEOUT && !trace.contains("taking over"),
        "{trace}"
    );
}

#[test]
fn followers_whose_disks_hang_keep_their_leader_in_office_but_commit_nothing() {
    let trace = simulate("--seeds 2 --seconds 4 --faults 0+3900:freeze:n2 0+3900:freeze:n3");
    assert_in_order(
        &trace,
        &["the leader n1 has committed nothing for 3", "all faults have ended"],
    );
    assert!(
        !trace.contains("no leader is known") && !trace.contains("silent beyond its lease"),
        "{trace}"
    );
}

#[test]
fn a_wiped_voter_is_replaced_only_when_nothing_can_run_under_its_old_session() {
    let trace = simulate("--seeds 2 --seconds 2 --faults 0+1:wipe:n2");
    assert_in_order(
        &trace,
        &[
            "a member has lost its data",
            "its session ends",
            "step=Learn",
            "step=Vote",
        ],
    );
    let ((noticed, _), (added, _)) = (first(&trace, "a member has lost its data"), first(&trace, "step=Learn"));
    assert!(added - noticed >= LEASE, "{trace}");
}

#[test]
fn a_new_leader_does_not_send_a_large_entry_to_followers_that_have_it() {
    // The wrong clock makes n1 transfer leadership as soon as the entry has arrived. Sending it again would take 1.6 s.
    let faults = "0+5000:thin:all:10 1500+1:large:all:1000 2551+284:clock-jump:leader:7200";
    let trace = simulate(&format!("--seeds 33 --faults {faults}"));
    let ((campaigned, _), (elected, _)) = (first(&trace, "no leader is known"), first(&trace, "this node leads"));
    assert!(elected - campaigned < LEASE / 4, "{trace}");
}

#[test]
fn a_vote_that_was_slow_to_reach_the_disk_does_not_lengthen_the_next_election_timeout() {
    let faults = "1515+18378:full-disk:all 6281+5325:suspend:leader 13059+3432:suspend:n3";
    let trace = simulate(&format!("--seeds 770186 --faults {faults}"));
    assert_in_order(&trace, &["no leader is known", "this node leads"]);
}

#[test]
fn leadership_is_transferred_only_after_a_large_entry_has_crossed_the_thin_links() {
    for fault in ["1700+1:transfer:n2", "1700+4000:shutdown:leader"] {
        let trace = simulate(&format!(
            "--seeds 33 --seconds 6 --faults 0+6000:thin:all:10 1500+1:large:all:1000 {fault}"
        ));
        let ((campaigned, _), (elected, winner)) =
            (first(&trace, "no leader is known"), first(&trace, "this node leads"));
        assert!(winner != "n1" && elected - campaigned < LEASE / 4, "{trace}");
    }
}

#[test]
fn a_leader_refuses_a_transfer_to_a_voter_that_stays_behind() {
    let trace = simulate("--seeds 2 --seconds 5 --faults 0+5000:freeze:n2 1000+1:transfer:n2");
    assert!(
        !trace.split_once("FAULT").unwrap().1.contains("no leader is known"),
        "{trace}"
    );
}

#[test]
fn a_voter_with_a_shortened_log_elects_nobody_who_is_behind_and_rejoins() {
    let trace = simulate("--seeds 2 --seconds 9 --faults 0+2500:power:n3 2500+1500:power:n1 2500+1:damage:n2:3");
    assert_in_order(
        &trace,
        &[
            "the harm CutEnd",
            "n2 has a damaged file",
            "n1: the node starts",
            "this node leads",
            "moved aside",
            "step=Vote",
        ],
    );
}

#[test]
fn a_leader_that_keeps_losing_its_majority_ends_no_session() {
    // Each return of n2 gives every session a whole lease, so the cluster does not learn that the agent n10 is dead.
    // Seed 202701060014 with `--seconds 180` reaches the same situation.
    let faults = "0+1:transfer:n1 500+13500:shutdown:n3 1000+13000:power:n10 1100+12900:flap:n2:1000";
    let trace = simulate(&format!("--seeds 2 --seconds 14 --parts problems --faults {faults}"));
    assert_in_order(&trace, &["power:n10", "no leader is known", "all faults have ended"]);
    let (during_faults, _) = trace.split_once("all faults have ended").unwrap();
    assert!(!during_faults.contains("node_down n10"), "{trace}");
}
