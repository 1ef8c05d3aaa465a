//! Measures a cluster under short jobs, waiting children, readers, messages, snapshots and busy cores at once.
//!
//! Each node and each client has its own session, as under systemd. A process that shares a session with the busy loops
//! gets less processor time.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::measured::Measured;
use super::rows::Row;
use pando_tests::overload::{Outcome, Overload, Timed};

/// The notes name so many of the slowest commands.
const SLOWEST_NAMED: usize = 12;

pub async fn run(time: Duration) -> Measured {
    let Outcome {
        losses,
        elections,
        mut commands,
        messages,
        snapshots,
        starts,
    } = Overload::full(time).run().await;
    commands.sort_by_key(|command| command.took);

    let mut measured = Measured::default();
    measured.put(Row::OverloadLosses, losses as f64);
    measured.put(Row::OverloadElections, elections as f64);
    measured.faults.extend(
        commands
            .iter()
            .filter_map(|command| command.answered.clone().err())
            .take(3),
    );
    measured.notes.push(format!(
        "{starts} starts, {messages} messages handled, {snapshots} snapshots"
    ));
    for words in commands.iter().map(|command| command.words).collect::<BTreeSet<_>>() {
        let runs: Vec<_> = commands.iter().filter(|command| command.words == words).collect();
        let busy = runs.iter().filter(|run| run.answered == Ok(false)).count();
        let (all, median, longest) = (
            runs.len(),
            runs[runs.len() / 2].took.as_millis(),
            runs[runs.len() - 1].took.as_millis(),
        );
        measured.notes.push(format!(
            "{}: {all} calls, {busy} busy; median {median} ms, longest {longest} ms",
            words.join(" ")
        ));
    }
    let first = commands.iter().map(|command| command.began).min().expect("a command");
    measured.notes.extend(
        commands
            .iter()
            .rev()
            .take(SLOWEST_NAMED)
            .map(|command| describe(command, first)),
    );
    measured
}

fn describe(command: &Timed, first: Instant) -> String {
    format!(
        "{} at {:.1} s: {} after {} ms, net {} ms",
        command.words.join(" "),
        (command.began - first).as_secs_f64(),
        if command.answered == Ok(true) {
            "answered"
        } else {
            "refused"
        },
        command.took.as_millis(),
        command.without_cpu_waits().as_millis()
    )
}
