//! Whole clusters in the simulator: its determinism, and schedules that the random ones rarely draw.

mod consensus;
mod failover;
mod half_broken;
mod handover;
mod planned_work;

use std::process::Command;

/// Runs the simulator and expects that all promises hold. Returns the trace together with the logs of the nodes.
/// The run is plain, unless the arguments name its parts.
fn simulate(arguments: &str) -> String {
    simulate_with_logs(arguments, "pando=info")
}

fn simulate_with_logs(arguments: &str, filter: &str) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_simulate"));
    command
        .args(["--no-shrink", "--trace"])
        .args(arguments.split_whitespace())
        .env("RUST_LOG", filter);
    command.args((!arguments.contains("--parts")).then_some("--plain"));
    let output = command.output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(
        output.status.success(),
        "{text}{}",
        String::from_utf8_lossy(&output.stderr)
    );
    text
}

/// Expects these texts in this order, after the first fault.
#[track_caller]
fn assert_in_order(trace: &str, texts: &[&str]) {
    ["FAULT"].iter().chain(texts).fold(trace, |rest, text| {
        rest.split_once(text)
            .unwrap_or_else(|| panic!("`{text}` is missing or too early in:\n{trace}"))
            .1
    });
}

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
fn a_leader_is_elected_although_each_fsync_is_slow() {
    let trace = simulate("--seeds 2 --seconds 5 --faults 0+5000:slow-disk:all:120 1000+500:kill:leader");
    assert_in_order(&trace, &["taking over", "this node leads", "all faults have ended"]);
}

#[test]
fn a_leader_that_is_cut_off_renews_no_lease() {
    let trace = simulate("--seeds 2 --seconds 4 --faults 0+3000:isolate:leader");
    assert_in_order(&trace, &["this node leads", "ends: Signal", "silent beyond its lease"]);
}

#[test]
fn a_large_message_on_thin_links_does_not_stop_the_cluster() {
    let trace = simulate("--seeds 2 --seconds 6 --faults 0+6000:thin:all:30 1000+1:large:all:1000");
    assert_in_order(&trace, &["a large message is handled", "all faults have ended"]);
}

#[test]
fn a_node_that_is_cut_off_kills_its_children_although_its_guard_hangs() {
    let trace = simulate("--seeds 2 --seconds 4 --faults 0+3000:isolate:n2 1400+1600:pause-guard:n2");
    assert_in_order(&trace, &["the guard is late", "silent beyond its lease"]);
}

#[test]
fn a_node_that_has_slept_kills_its_children_although_its_guard_hangs() {
    // The first node wakes up just before the end of its lease, and the second one long after it.
    for arguments in [
        "--seeds 1057 --seconds 8 --faults 1440+4997:pause-guard:n1 2339+1926:suspend:leader",
        "--seeds 2 --seconds 1 --faults 0+4000:pause-guard:n1 100+3000:suspend:n1",
    ] {
        assert_in_order(
            &simulate(arguments),
            &["the lease has ended", "the guard is late", "ends: Signal"],
        );
    }
}

#[test]
fn a_node_keeps_a_guard_whose_late_answers_have_arrived() {
    // The guard of n4 continues just before its node would look at it again.
    let trace = simulate(
        "--seeds 300471 --seconds 3 --faults 1109+1891:pause-guard:leader 1216+1784:suspend:n2 1898+1066:pause-guard:n4",
    );
    assert!(!trace.contains("the guard is killed"), "{trace}");
}

#[test]
fn a_node_that_has_slept_keeps_a_guard_that_works() {
    let trace = simulate("--seeds 2 --seconds 1 --faults 100+3000:suspend:n1");
    assert_in_order(
        &trace,
        &[
            "silent beyond its lease",
            "n1: nothing is left of session",
            "a session is granted",
        ],
    );
    assert!(!trace.contains("the guard is late"), "{trace}");
}

#[test]
fn a_crash_that_has_no_payer_at_the_switch_from_the_old_mail_rules_costs_no_attempt() {
    // Each voter knows the newest rules after its restart. A message has two attempts.
    let faults = "1721+1:kill-guard:n3 1792+233:kill-guard:n2 2369+67:transfer:n2 7800+1:kill-guard:n1";
    let trace = simulate(&format!("--seeds 1022 --seconds 8 --faults {faults}"));
    let crash = "poison-54 crashes its worker";
    let switch = format!("switching the cluster to them version={}", pando_supervision::RULES);
    assert!(trace.contains("the node starts with rules 6"), "{trace}");
    assert_in_order(&trace, &[crash, &switch, crash, crash]);
}

#[test]
fn neither_the_start_nor_a_long_election_excuses_a_killed_child() {
    // No cluster can bear this loss, but lost packets excuse nothing.
    for fault in ["600+150:pause:leader", "0+4000:kill:leader"] {
        let arguments = [
            "--no-shrink",
            "--plain",
            "--seeds",
            "2",
            "--seconds",
            "4",
            "--faults",
            "0+4000:loss:all:70",
            fault,
        ];
        let output = Command::new(env!("CARGO_BIN_EXE_simulate"))
            .args(arguments)
            .output()
            .unwrap();
        let is_reported = String::from_utf8_lossy(&output.stdout).contains("only faults interrupt a child");
        assert!(!output.status.success() && is_reported, "{output:?}");
    }
}

#[test]
fn a_fault_that_cannot_be_played_is_refused() {
    for (fault, why) in [
        ("0+1:kill:n9", "use n1 to n4"),
        ("0+1:cut:n1:5", "use n1 to n4"),
        ("0+1:slow-disk:n1", "needs a number"),
        ("0+1:kill:n1:5", "takes no number"),
        ("18446744073709551615+5:kill:n1", "end within"),
    ] {
        let output = Command::new(env!("CARGO_BIN_EXE_simulate"))
            .args(["--plain", "--seeds=2", "--faults", fault])
            .output()
            .unwrap();
        assert!(
            output.status.code() == Some(2) && String::from_utf8_lossy(&output.stderr).contains(why),
            "{output:?}"
        );
    }
}
