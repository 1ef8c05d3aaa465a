//! Measures Erlang/OTP: the failover of a distributed application, and one supervisor with 10,000 processes.
//!
//! It has no quorum, writes nothing down, and starts an application elsewhere without proof that it has ended where it was.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, SystemTime};

use rustix::process::Signal;

use super::super::measured::Measured;
use super::super::rows::{Row, Subject};
use super::programs::{Home, look_for, wait_for};
use pando_tests::cluster::{repository, send};

/// Nodes that die in a run, and as many that hang.
const DEATHS: usize = 2;
/// After so many seconds without a word a node is taken for dead; OTP's own default are 60.
const TICK_TIME: &str = "8";
/// Until the application runs on the first node, and until it runs on the next one.
const STARTS_WITHIN: Duration = Duration::from_secs(25);
/// How long it runs before its node goes.
const CALM: Duration = Duration::from_secs(2);
const PROCESSES: &str = "10000";
const NODES: [&str; 3] = ["a@127.0.0.1", "b@127.0.0.1", "c@127.0.0.1"];

/// One run, with nodes of its own.
///
/// # Errors
/// It is skipped, or failed; why, in words.
pub fn run(subject: Subject) -> Result<Measured, String> {
    let compiler = look_for("erlc", "erlang-base")?;
    let sources = repository().join("tests/bench/peers/erlang");
    let compiled = Home::new()?;
    let files = ["failover.erl", "idle.erl", "memory.erl"].map(|name| sources.join(name));
    compiled.output(compiled.command(compiler).args(files))?;
    fs::copy(sources.join("failover.app"), compiled.path().join("failover.app"))
        .map_err(|error| format!("failover.app: {error}"))?;
    match subject {
        Subject::Failover => failover(compiled.path()),
        Subject::ManyChildren => memory(&compiled),
        _ => Err("it is not compared".into()),
    }
}

/// A node that dies is the same to it whether it leads anything or leaves a guard: it has neither.
fn failover(compiled: &Path) -> Result<Measured, String> {
    let mut measured = Measured::default();
    let both: [(Signal, &[Row]); 2] = [
        (Signal::KILL, &[Row::NodeKilled, Row::LeadingNodeKilled, Row::NodeGone]),
        (Signal::STOP, &[Row::NodeHung]),
    ];
    for (signal, rows) in both {
        for _ in 0..DEATHS {
            match moved_after(signal, compiled)? {
                Some(took) => rows.iter().for_each(|row| measured.put(*row, took)),
                None => measured.faults.push(format!("not started elsewhere after {signal:?}")),
            }
        }
    }
    measured.notes.push(format!(
        "without a quorum and without a fence; net_ticktime {TICK_TIME} s"
    ));
    Ok(measured)
}

/// Milliseconds from a signal to the node with the application to its start elsewhere; `None`: it did not start.
fn moved_after(signal: Signal, compiled: &Path) -> Result<Option<f64>, String> {
    let mut home = Home::new()?;
    let starts = home.path().join("starts");
    let mut nodes = Vec::new();
    for name in NODES {
        nodes.push(home.start(&mut node(&home, name, compiled), name)?);
    }
    let start = |nth: usize| {
        let text = fs::read_to_string(&starts).unwrap_or_default();
        let (name, at) = text.lines().nth(nth)?.split_once(' ')?;
        Some((name.to_owned(), at.parse::<f64>().ok()?))
    };
    let (first, _) = wait_for("the application", STARTS_WITHIN, || start(0))?;
    sleep(CALM);
    let runs = NODES
        .iter()
        .position(|name| *name == first)
        .ok_or_else(|| format!("it runs on {first:?}"))?;
    let gone = SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .map_err(|error| format!("the clock: {error}"))?;
    send(nodes[runs], signal);
    let next = wait_for("the application elsewhere", STARTS_WITHIN, || start(1)).ok();
    Ok(next.map(|(_, at)| at / 1e6 - gone.as_secs_f64() * 1e3))
}

/// A node that starts the application once it sees the others, and runs it if it is the first of those that are left.
fn node(home: &Home, name: &str, compiled: &Path) -> Command {
    let others: Vec<_> = NODES
        .iter()
        .filter(|other| **other != name)
        .map(|other| format!("'{other}'"))
        .collect();
    let [first, second, third] = NODES;
    let mut command = home.command("erl");
    command.args(["-noshell", "-name", name, "-pa"]).arg(compiled);
    command.args([
        "-kernel",
        "inet_dist_use_interface",
        "{127,0,0,1}",
        "logger_level",
        "none",
    ]);
    command.args([
        "distributed",
        &format!("[{{failover,0,['{first}',{{'{second}','{third}'}}]}}]"),
    ]);
    command.args([
        "sync_nodes_mandatory",
        &format!("[{}]", others.join(",")),
        "sync_nodes_timeout",
        "20000",
    ]);
    command.args(["net_ticktime", TICK_TIME, "-eval", "application:start(failover)."]);
    command.env("STARTS", home.path().join("starts"));
    command
}

fn memory(compiled: &Home) -> Result<Measured, String> {
    let mut command = compiled.command("erl");
    let said = compiled.output(command.args(["-noshell", "-s", "memory", "main", PROCESSES]))?;
    let mut measured = Measured::default();
    for line in said.lines() {
        let bytes: f64 = line
            .parse()
            .map_err(|_| format!("expected a number of bytes: {line}"))?;
        measured.put(Row::TreeMemory, bytes / 1e3);
    }
    measured
        .notes
        .push("processes of one virtual machine, which no other knows of".into());
    Ok(measured)
}
