//! Draws the last hour of some series as SVG.
//! Positions are percentages, so a plot fits any width and its text keeps its size.

use maud::{Html, html};
use pando_node_telemetry::trends::{SLOT_MS, SLOTS};
use pando_protocol::{human, timestamp};

use super::widgets::{PageTone, number, size};

/// The height of the area in the units of its lines.
const HEIGHT: f64 = 100.0;

/// What the values of a plot count.
#[derive(Clone, Copy)]
pub enum Unit {
    Count,
    Seconds,
    Kibibytes,
    Thousandths,
}

/// A period of wall-clock time that fills the width.
#[derive(Clone, Copy)]
pub struct TimeAxis {
    pub start: u64,
    pub end: u64,
}

/// A vertical line at a time.
pub struct TimeMark {
    pub at: u64,
    pub tone: PageTone,
    pub text: String,
}

/// One plot. Each line has a name and one value for each slot, the oldest first.
pub struct Plot {
    pub title: &'static str,
    pub unit: Unit,
    pub lines: Vec<(&'static str, Vec<Option<u64>>)>,
}

impl Unit {
    fn text(self, value: u64) -> String {
        match self {
            Self::Count => number(value),
            Self::Seconds if value == 0 => "0 s".into(),
            Self::Seconds => human::millis(value * 1000),
            Self::Kibibytes => size(value << 10),
            Self::Thousandths => format!("{:.1}%", value as f64 / 10.0).replace(".0", ""),
        }
    }
}

impl TimeAxis {
    /// The hour that ends with this slot.
    pub fn hour_until(slot: u64) -> Self {
        Self {
            start: (slot + 1).saturating_sub(SLOTS as u64) * SLOT_MS,
            end: (slot + 1) * SLOT_MS,
        }
    }

    /// How far `at` is from the left edge, from 0 to 100.
    pub fn percent(self, at: u64) -> f64 {
        (at.clamp(self.start, self.end) - self.start) as f64 * 100.0 / (self.end - self.start).max(1) as f64
    }

    /// The round times at which the axis has a label. There are at most four, and none touches an edge.
    fn ticks(self) -> impl Iterator<Item = u64> {
        let step = ((self.end - self.start) / 4).next_multiple_of(60_000).max(60_000);
        let all = (self.start.next_multiple_of(step)..self.end).step_by(step as usize);
        all.filter(move |at| (6.0..94.0).contains(&self.percent(*at)))
    }

    /// The grid and the marks, for the background of a drawing.
    pub fn background(self, marks: &[TimeMark]) -> Html {
        let x = |at| format!("{:.2}%", self.percent(at));
        html! {
            @for at in self.ticks() { line.grid x1=(x(at)) x2=(x(at)) y2="100%" {} }
            @for mark in marks.iter().filter(|mark| mark.at >= self.start) {
                line class={ "mark " (mark.tone.class()) } x1=(x(mark.at)) x2=(x(mark.at)) y2="100%" {
                    title { (clock(mark.at)) ": " (mark.text) }
                }
            }
        }
    }

    /// The times below a drawing.
    pub fn labels(self) -> Html {
        html! {
            svg.axis width="100%" height="18" aria-hidden="true" {
                @for at in self.ticks() { text x={ (format!("{:.2}", self.percent(at))) "%" } y="13" { (clock(at)[..5]) } }
            }
        }
    }
}

/// The time of day in UTC, such as `14:05:09`.
pub fn clock(at: u64) -> String {
    timestamp::to_second(at)
        .rsplit('T')
        .next()
        .unwrap_or_default()
        .trim_end_matches('Z')
        .to_owned()
}

impl Plot {
    pub fn draw(&self, axis: TimeAxis, marks: &[TimeMark]) -> Html {
        let values = || self.lines.iter().flat_map(|(_, values)| values.iter().enumerate());
        let peak = values()
            .filter_map(|(slot, value)| Some((*value.as_ref()?, std::cmp::Reverse(slot))))
            .max();
        let (peak, peak_at) = peak.map_or((0, 0), |(value, slot)| (value, axis.start + slot.0 as u64 * SLOT_MS));
        let summary = match peak {
            0 => "always 0".to_owned(),
            _ => format!("peak {} at {}", self.unit.text(peak), &clock(peak_at)[..5]),
        };
        html! {
            figure.plot data-key=(self.title) {
                figcaption {
                    span { (self.title) }
                    @for (index, (name, values)) in self.lines.iter().enumerate() {
                        strong.key[!name.is_empty()].second[index > 0] {
                            (values.last().copied().flatten().map_or("–".into(), |now| self.unit.text(now)))
                            @if !name.is_empty() { " " small { (name) } }
                        }
                    }
                    small.peak { (summary) }
                }
                svg.area width="100%" height="88" role="img" aria-label={ (self.title) " in the last hour: " (summary) } {
                    (axis.background(marks))
                    svg viewBox={ "0 -3 " (SLOTS) " 106" } preserveAspectRatio="none" {
                        @for (index, (_, values)) in self.lines.iter().enumerate() {
                            @if self.lines.len() == 1 { path.fill d=(outline(values, peak, true)) {} }
                            path.line.second[index > 0] d=(outline(values, peak, false)) {}
                        }
                    }
                }
                (axis.labels())
            }
        }
    }
}

/// A step for each slot. A slot without samples interrupts the line. `is_closed` returns to the base around each stretch.
fn outline(values: &[Option<u64>], peak: u64, is_closed: bool) -> String {
    let mut path = String::new();
    let mut slot = 0;
    for stretch in values.split(Option::is_none) {
        for (index, equal) in stretch.chunk_by(PartialEq::eq).enumerate() {
            let y = HEIGHT - equal[0].unwrap_or(0) as f64 * HEIGHT / peak.max(1) as f64;
            match (index, is_closed) {
                (0, true) => path += &format!("M{slot} {HEIGHT}V{y:.1}"),
                (0, false) => path += &format!("M{slot} {y:.1}"),
                _ => path += &format!("V{y:.1}"),
            }
            slot += equal.len();
            path += &format!("H{slot}");
        }
        if is_closed && !stretch.is_empty() {
            path += &format!("V{HEIGHT}Z");
        }
        slot += 1;
    }
    path
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_has_steps_and_a_gap_for_each_slot_without_samples() {
        let values = [None, Some(0), Some(4), Some(4), None, None, Some(2)];
        assert_eq!(outline(&values, 4, false), "M1 100.0H2V0.0H4M6 50.0H7");
        assert_eq!(outline(&values[4..], 4, true), "M2 100V50.0H3V100Z");
    }

    #[test]
    fn a_plot_of_one_hour_has_a_time_label_every_15_minutes() {
        let axis = TimeAxis::hour_until((10 * 60 + 7) * 4 - 1);
        assert_eq!(
            Vec::from_iter(axis.ticks().map(clock)),
            ["09:15:00", "09:30:00", "09:45:00", "10:00:00"]
        );
    }
}
