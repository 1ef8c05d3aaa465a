//! Simulates nodes that are partly broken, such as by a hanging disk or guard, under the checks of varied runs.
//!
//! Seed 3 has three voters and the agent n4. The pool with `"continue"` runs on n3 and n4, and takes 4 s to start.

use crate::{assert_in_order, simulate};

fn with_faults(faults: &str) -> String {
    simulate(&format!("--parts web --seeds 3 --seconds 1 --faults {faults}"))
}

#[test]
fn an_agent_answers_quickly_although_the_first_voter_is_dead_or_cut_off_from_the_others() {
    for fault in ["300+5500:kill:n1", "300+5500:cut:n1:2 300+5500:cut:n1:3"] {
        let trace = with_faults(&format!("0+1:transfer:n3 {fault}"));
        assert_in_order(&trace, &["all faults have ended", "all is well"]);
    }
}

#[test]
fn a_leader_whose_disk_hangs_across_an_election_forwards_requests_and_reports_no_stale_problems() {
    let trace = with_faults("0+1:transfer:n1 300+7000:freeze:n1 600+900:isolate:n1");
    assert_in_order(
        &trace,
        &[
            "isolate:n1",
            "this node leads",
            "the disk of n1 is slow",
            "all faults have ended",
        ],
    );
    assert!(
        !trace.contains("the leader n1 has committed nothing") && !trace.contains("the voter n3 gets no log"),
        "{trace}"
    );
}

#[test]
fn a_leader_whose_disk_hangs_steps_down_only_if_the_other_voters_can_commit() {
    for (faults, hands_over) in [
        ("900+7500:cut:n1:3", true),
        ("900+8000:power:n3", false),
        ("900+8000:cut:n1:3 900+8000:freeze:n3", false),
    ] {
        let faults = format!("0+1:transfer:n1 300+8100:freeze:n1 {faults}");
        let trace = simulate(&format!("--parts kept --seeds 3 --seconds 1 --faults {faults}"));
        assert_eq!(
            trace.contains("only the other voters can commit"),
            hands_over,
            "{trace}"
        );
    }
}

#[test]
fn a_stalled_leader_steps_down_even_if_another_voter_has_a_slow_disk_or_no_session() {
    for fault in ["0+9000:slow-disk:n2:120", "300+1500:kill:n3"] {
        let faults = format!("0+1:transfer:n1 {fault} 1200+7800:freeze:n1 1300+7700:cut:n1:3");
        let trace = simulate(&format!("--parts kept --seeds 3 --seconds 1 --faults {faults}"));
        assert_in_order(&trace, &["only the other voters can commit", "all faults have ended"]);
    }
}

#[test]
fn a_cut_off_copy_keeps_serving_if_its_node_returns_before_the_replacement_is_ready() {
    let trace = with_faults("0+1:transfer:n1 300+3000:isolate:n3 300+3000:isolate:n4");
    assert_in_order(
        &trace,
        &["/web/web/0 starts", "all faults have ended", "/web/web/0 ends"],
    );
    assert!(
        !trace.contains("n3: /web/web/0 ends") && !trace.contains("n4: /web/web/1 ends"),
        "{trace}"
    );
}

#[test]
fn if_its_guard_hangs_a_node_kills_only_the_children_that_need_fencing() {
    let trace = with_faults("0+1:transfer:n1 300+4000:pause-guard:n3");
    assert_in_order(
        &trace,
        &[
            "the guard is late",
            "guard_late",
            "n3: nothing is left of session",
            "all is well",
        ],
    );
    assert!(
        !trace.contains("n3: the node exits") && !trace.contains("n3: /web/web/0 ends: Signal(Signal(9"),
        "{trace}"
    );
}

#[test]
fn a_node_enforces_stop_after_itself_if_its_guard_hangs() {
    let faults = "0+7000:pause-guard:n1 0+7000:pause-guard:n2 0+7000:pause-guard:n3 0+7000:pause-guard:n4";
    let trace = simulate(&format!("--parts patient --seeds 3 --seconds 1 --faults {faults}"));
    assert_in_order(
        &trace,
        &[
            "each child whose stop_after has passed",
            "/patient/patient ends",
            "all is well",
        ],
    );
}

#[test]
fn a_node_whose_disk_hangs_gives_back_a_run_that_no_other_node_could_take_at_first() {
    // All nodes are lost once, so that the one with the frozen disk is not avoided more than the others.
    let faults = "0+1:transfer:n1 300+9000:freeze:n4 400+2500:isolate:all";
    let trace = simulate(&format!("--parts every-node --seeds 3 --seconds 1 --faults {faults}"));
    assert_in_order(&trace, &["gives it back", "all faults have ended", "all is well"]);
}

#[test]
fn a_cron_job_does_not_go_to_a_node_whose_link_flaps() {
    let trace = simulate("--parts cron --seeds 3 --seconds 1 --faults 0+1:transfer:n1 300+9000:flap:n4:2500");
    let after_loss = trace.split_once("silent beyond its lease").unwrap().1;
    assert!(
        after_loss.contains("/cron/job starts") && !after_loss.contains("n4: /cron/job starts"),
        "{trace}"
    );
}

#[test]
fn the_cluster_recovers_without_a_node_whose_fault_never_heals() {
    for fault in ["freeze:n4", "power:leader", "flap:n2:2500"] {
        let faults = format!("100+forever:{fault} 300+2500:isolate:all");
        let trace = simulate(&format!("--parts group --seeds 3 --seconds 1 --faults {faults}"));
        assert_in_order(&trace, &["only faults that never heal are left", "all is well"]);
    }
}

#[test]
fn incarnation_numbers_grow_after_a_restore_and_a_duplicate_cluster_stops() {
    for disaster in ["restore", "rollback", "twin"] {
        let trace = simulate(&format!(
            "--parts {disaster},every-node --seeds 3 --seconds 1 --faults 0+100:kill:n4"
        ));
        assert_in_order(&trace, &["all is well", "DISASTER"]);
    }
}

#[test]
fn a_leader_with_a_full_disk_steps_down_and_no_node_loses_its_lease() {
    let trace = simulate("--seeds 3 --seconds 1 --faults 0+1:transfer:n1 300+7000:full-disk:n1");
    assert_in_order(
        &trace,
        &["because its disk is full", "all faults have ended", "all is well"],
    );
    assert!(!trace.contains("silent beyond its lease"), "{trace}");
}

#[test]
fn no_acknowledged_write_is_lost_if_all_machines_lose_power_while_their_disks_are_full() {
    let trace = simulate("--seeds 3 --seconds 1 --faults 300+4000:full-disk:all 1500+300:power:all");
    assert_in_order(&trace, &["all faults have ended", "all is well"]);
}
