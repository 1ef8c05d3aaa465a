//! Draws Pando beside its peers as an SVG file. Each row has a panel with a linear scale that begins at zero.

use std::fmt::Write as _;

use super::measured::Results;
use super::rows::{Peer, Row};
use super::table::amount;

/// The rows in the chart, with their titles.
const PANELS: [(Row, &str); 10] = [
    (Row::Command, "One durable command"),
    (Row::Commands64, "Durable commands, 64 clients"),
    (Row::Publish, "Sending messages"),
    (Row::Consume, "Handling messages"),
    (Row::Python, "Messages in Python"),
    (Row::ServiceSmall, "Requests through two nodes"),
    (Row::WriteGap, "Gap in writes if the leader dies"),
    (Row::WriteGapHung, "Gap in writes if the leader hangs"),
    (Row::NodeKilled, "Failover if a node process dies"),
    (Row::NodeHung, "Failover if a node hangs"),
];
// All lengths are in pixels.
const MARGIN: usize = 20;
const PANEL_WIDTH: usize = 430;
const LINE: usize = 22;
const LABEL_WIDTH: f64 = 96.0;
const LONGEST_BAR: f64 = 230.0;
const STYLE: &str = "text{font:13px system-ui,sans-serif;fill:#1f2328}.title{font-weight:600}.note{fill:#59636e}\
                     .pando{fill:#2da44e}.peer{fill:#afb8c1}path{stroke:#1f2328}";

/// The chart of the rows that were measured.
pub fn chart(results: &Results) -> String {
    let panels: Vec<Panel> = PANELS
        .iter()
        .filter_map(|(row, title)| Panel::of(results, *row, title))
        .collect();
    let (mut body, mut y) = (String::new(), MARGIN + LINE / 2);
    for pair in panels.chunks(2) {
        for (column, panel) in pair.iter().enumerate() {
            let x = MARGIN + column * PANEL_WIDTH;
            _ = writeln!(body, "<g transform='translate({x} {y})'>\n{}</g>", panel.draw());
        }
        y += LINE * (2 + pair.iter().map(|panel| panel.bars.len()).max().unwrap_or(0));
    }
    let (width, height) = (2 * PANEL_WIDTH, y + MARGIN);
    format!(
        "<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 {width} {height}' width='{width}' role='img'>\n\
         <title>Pando beside its peers</title>\n<style>{STYLE}</style>\n\
         <rect width='100%' height='100%' rx='6' fill='#fff'/>\n{body}\
         <text x='{MARGIN}' y='{y}' class='note'>A bar shows the median. Its line runs from the minimum to the \
         maximum.</text>\n</svg>\n"
    )
}

struct Panel {
    title: &'static str,
    unit: &'static str,
    bars: Vec<Bar>,
}

struct Bar {
    /// `None` is Pando.
    who: Option<Peer>,
    least: f64,
    median: f64,
    most: f64,
}

impl Panel {
    fn of(results: &Results, row: Row, title: &'static str) -> Option<Self> {
        let bar = |who| {
            let series = results.series(row, who)?;
            Some(Bar {
                who,
                least: *series.values.first()?,
                median: series.median()?,
                most: *series.values.last()?,
            })
        };
        let peers = row.subject().peers().iter().filter(|peer| **peer != Peer::Floor);
        let bars = [bar(None)?]
            .into_iter()
            .chain(peers.filter_map(|peer| bar(Some(*peer))))
            .collect();
        Some(Self {
            title,
            unit: row.facts().unit,
            bars,
        })
    }

    fn draw(&self) -> String {
        let (title, better) = (self.title, if self.unit == "/s" { "more" } else { "less" });
        let mut svg = format!(
            "<text><tspan class='title'>{title}</tspan> <tspan class='note'>({better} is better)</tspan></text>\n"
        );
        let largest = self.bars.iter().map(|bar| bar.most).fold(f64::MIN_POSITIVE, f64::max);
        for (position, bar) in self.bars.iter().enumerate() {
            let (name, class) = bar.who.map_or(("Pando", "pando"), |peer| (peer.name(), "peer"));
            let [least, median, most] = [bar.least, bar.median, bar.most].map(|value| value / largest * LONGEST_BAR);
            let (y, figure) = (LINE * (position + 1), amount(bar.median, self.unit));
            _ = writeln!(
                svg,
                "<g transform='translate({LABEL_WIDTH} {y})'><text x='-{LABEL_WIDTH}'>{name}</text>\
                 <rect y='-12' width='{median:.1}' height='15' class='{class}'/><path d='M{least:.1} -4.5H{most:.1}'/>\
                 <text x='{most:.1}' dx='6'>{figure}</text></g>"
            );
        }
        svg
    }
}

#[cfg(test)]
mod tests {
    use super::super::measured::Measured;
    use super::*;

    #[test]
    fn bars_are_proportional_and_only_measured_systems_get_one() {
        let mut results = Results::new(vec![Row::Publish, Row::Command], 1);
        for (who, rate) in [(None, 2_000.0), (Some(Peer::Nats), 500.0)] {
            let mut measured = Measured::default();
            measured.put(Row::Publish, rate);
            results.add(Row::Publish.subject(), who, &Ok(measured));
        }
        results.add(Row::Publish.subject(), Some(Peer::Rabbit), &Err("not installed".into()));
        let svg = chart(&results);
        assert!(
            svg.contains("width='230.0' height='15' class='pando'") && svg.contains(">2,000/s<"),
            "{svg}"
        );
        assert!(svg.contains("width='57.5' height='15' class='peer'"), "{svg}");
        assert!(!svg.contains("RabbitMQ") && !svg.contains("command"), "{svg}");
    }
}
