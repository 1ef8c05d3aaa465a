//! Everything at once: short jobs, waiting children, readers, messages, snapshots and busy cores.

use std::collections::BTreeSet;
use std::time::Duration;

use super::measured::Measured;
use super::rows::Row;
use crate::overload::{Outcome, Overload, Timed};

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
    for verb in commands.iter().map(|command| command.verb).collect::<BTreeSet<_>>() {
        let runs: Vec<_> = commands.iter().filter(|command| command.verb == verb).collect();
        let busy = runs.iter().filter(|run| run.answered == Ok(false)).count();
        let late = runs.iter().filter(|run| run.took > Duration::from_secs(1)).count();
        let (all, median, longest) =
            (runs.len(), runs[runs.len() / 2].took.as_millis(), runs[runs.len() - 1].took.as_millis());
        let mut net: Vec<_> = runs.iter().map(|run| run.net().as_millis()).collect();
        net.sort_unstable();
        let (net_late, net_median, net_longest) =
            (net.iter().filter(|ms| **ms > 1_000).count(), net[all / 2], net[all - 1]);
        measured.notes.push(format!(
            "{verb}: {all} calls, {busy} busy; {late} late, median {median} ms, longest {longest} ms; \
             net {net_late} late, median {net_median} ms, longest {net_longest} ms"
        ));
    }
    measured
}
