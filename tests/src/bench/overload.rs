//! Everything at once: short jobs, waiting children, readers, messages, snapshots and busy cores.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::measured::Measured;
use super::rows::Row;
use crate::overload::{Outcome, Overload, Timed};

/// The notes name so many of the slowest commands.
const SLOWEST_NAMED: usize = 12;

pub async fn run(time: Duration) -> Measured {
    let Outcome { losses, elections, mut commands, messages, snapshots, starts } = Overload::full(time).run().await;
    commands.sort_by_key(|command| command.took);

    let mut measured = Measured::default();
    measured.put(Row::OverloadLosses, losses as f64);
    measured.put(Row::OverloadElections, elections as f64);
    measured.put(Row::OverloadAnswer, commands.last().expect("a command").took.as_secs_f64() * 1e3);
    measured.put(Row::OverloadNet, commands.iter().map(Timed::net).max().expect("a command").as_secs_f64() * 1e3);
    measured.faults.extend(commands.iter().filter_map(|command| command.answered.clone().err()).take(3));
    measured.notes.push(format!("{starts} starts, {messages} messages handled, {snapshots} snapshots"));
    for words in commands.iter().map(|command| command.words).collect::<BTreeSet<_>>() {
        let runs: Vec<_> = commands.iter().filter(|command| command.words == words).collect();
        let busy = runs.iter().filter(|run| run.answered == Ok(false)).count();
        let late = runs.iter().filter(|run| run.took > Duration::from_secs(1)).count();
        let (all, median, longest) =
            (runs.len(), runs[runs.len() / 2].took.as_millis(), runs[runs.len() - 1].took.as_millis());
        let mut net: Vec<_> = runs.iter().map(|run| run.net().as_millis()).collect();
        net.sort_unstable();
        let (net_late, net_median, net_longest) =
            (net.iter().filter(|ms| **ms > 1_000).count(), net[all / 2], net[all - 1]);
        measured.notes.push(format!(
            "{}: {all} calls, {busy} busy; {late} late, median {median} ms, longest {longest} ms; \
             net {net_late} late, median {net_median} ms, longest {net_longest} ms",
            words.join(" ")
        ));
    }
    let first = commands.iter().map(|command| command.began).min().expect("a command");
    measured.notes.extend(commands.iter().rev().take(SLOWEST_NAMED).map(|command| describe(command, first)));
    measured
}

fn describe(command: &Timed, first: Instant) -> String {
    format!(
        "{} at {:.1} s: {} after {} ms, net {} ms",
        command.words.join(" "),
        (command.began - first).as_secs_f64(),
        if command.answered == Ok(true) { "answered" } else { "refused" },
        command.took.as_millis(),
        command.net().as_millis()
    )
}
