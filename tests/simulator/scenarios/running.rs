//! Runs the simulator for a test, and reads its trace.

use std::process::Command;

/// Runs the simulator and expects that all promises hold. Returns the trace together with the logs of the nodes.
/// The run is plain, unless the arguments name its parts.
pub fn simulate(arguments: &str) -> String {
    simulate_with_logs(arguments, "pando=info")
}

pub fn simulate_with_logs(arguments: &str, filter: &str) -> String {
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
pub fn assert_in_order(trace: &str, texts: &[&str]) {
    ["FAULT"].iter().chain(texts).fold(trace, |rest, text| {
        rest.split_once(text)
            .unwrap_or_else(|| panic!("`{text}` is missing or too early in:\n{trace}"))
            .1
    });
}
