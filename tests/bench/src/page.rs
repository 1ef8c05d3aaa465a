//! Writes the results of a run as a Markdown table.

use std::fs;
use std::process::Command;

use super::measured::{Results, Series};
use super::rows::{Peer, Row};
use super::table::{amount, goal_in_words, number, verdict_in_words};

/// When and where it was measured, and a line for each row that was.
pub fn page(results: &Results) -> String {
    let runs = if results.runs == 1 {
        "one run".into()
    } else {
        format!("{} runs", results.runs)
    };
    let begin = format!(
        "Measured on {} on a machine with {}, all daemons, clients and children on it; of {runs} the median, and in brackets the\n\
         least and the largest number:\n\n\
         | row | what | Pando | beside it | goal |\n| --- | --- | --- | --- | --- |\n",
        today(),
        machine()
    );
    begin + &table(results)
}

fn table(results: &Results) -> String {
    let mut table = String::new();
    for row in results.rows() {
        let Some(ours) = results.series(*row, None) else {
            continue;
        };
        let beside = row.subject().compared().filter_map(|peer| beside(results, *row, *peer));
        let goal = row.facts().goal.map(|goal| {
            format!(
                "{}: {}",
                goal_in_words(goal, row.facts().unit),
                verdict_in_words(results.verdict(*row))
            )
        });
        let cells = [
            format!("`{}`", row.name()),
            row.facts().what.to_owned(),
            numbers(ours, row.facts().unit),
            beside.collect::<Vec<String>>().join("; "),
            goal.unwrap_or_default(),
        ];
        table += &format!("| {} |\n", cells.map(|cell| cell.replace('|', "\\|")).join(" | "));
    }
    table
}

/// What a peer gave, and what was wrong with it; `None` where it is not measured in this row.
fn beside(results: &Results, row: Row, peer: Peer) -> Option<String> {
    let theirs = results.series(row, Some(peer))?;
    let fault = theirs
        .faults
        .first()
        .map(|fault| format!(", but {fault}"))
        .unwrap_or_default();
    Some(format!("{} {}{fault}", peer.name(), numbers(theirs, row.facts().unit)))
}

fn numbers(series: &Series, unit: &str) -> String {
    match (series.values.as_slice(), series.median()) {
        ([least, .., largest], Some(median)) => {
            format!(
                "{} ({} to {})",
                amount(median, unit),
                number(*least, unit),
                number(*largest, unit)
            )
        }
        ([one], _) => amount(*one, unit),
        _ if series.skipped.is_some() => "skipped".into(),
        _ => "no number".into(),
    }
}

fn today() -> String {
    let said = Command::new("date")
        .arg("+%F")
        .output()
        .map(|said| said.stdout)
        .unwrap_or_default();
    String::from_utf8_lossy(&said).trim().to_owned()
}

fn machine() -> String {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let text = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = text
        .lines()
        .find_map(|line| line.strip_prefix("model name")?.split_once(": "));
    format!(
        "{cores} cores ({})",
        model.map_or("of an unknown kind", |(_, model)| model)
    )
}

#[cfg(test)]
mod tests {
    use super::super::measured::Measured;
    use super::super::rows::Subject;
    use super::*;

    #[test]
    fn a_row_shows_the_measurement_the_peers_and_the_verdict() {
        let mut results = Results::new(vec![Row::Both, Row::Memory], 3);
        for (ours, theirs) in [(17_312.4, 9_400.0), (16_020.0, 9_300.0), (30_000.0, 9_500.0)] {
            for (who, value) in [(None, ours), (Some(Peer::Nats), theirs)] {
                let mut measured = Measured::default();
                measured.put(Row::Both, value);
                results.add(Subject::Throughput, who, &Ok(measured));
            }
        }
        results.add(
            Subject::Memory,
            None,
            &Ok(Measured::fault("run 1 broke off: a | b".into())),
        );
        let expected = "| `both` | both at once | 17,312/s (16,020 to 30,000) \
                        | NATS 9,400/s (9,300 to 9,500) | at least 1.5 × NATS: met, 1.84 × NATS |\n\
                        | `memory` | 1,000,000 messages wait: the largest voter after a snapshot | no number |  \
                        | at most 300 MB: missed, run 1 broke off: a \\| b |\n";
        assert_eq!(table(&results), expected);
    }
}
