//! Formats lists, counts and durations for the texts in events and histories.
//! These texts are replicated state, and all voters must produce the same ones. A change of wording therefore needs a
//! new version of the state machine's rules.

use std::time::Duration;

use pando_protocol::spec::Intensity;

use crate::state::cluster::Cluster;
use crate::versions::{SHORT_LISTS, SINGULAR_NOUNS};

/// Joins names with commas, for a text that is stored in the state. A long list is cut short.
pub(crate) fn listed(cluster: &Cluster, names: impl IntoIterator<Item = impl ToString>) -> String {
    if cluster.follows(SHORT_LISTS) {
        return first_few(names);
    }
    names
        .into_iter()
        .map(|name| name.to_string())
        .collect::<Vec<_>>()
        .join(", ")
}

/// Formats a count with its noun. In `words`, `[a|b]` gives the singular and the plural, so `crash[|es]` yields
/// `1 crash` or `2 crashes`.
pub(crate) fn quantity(cluster: &Cluster, count: impl ToString, words: &str) -> String {
    let count = count.to_string();
    let is_one = count == "1" && cluster.follows(SINGULAR_NOUNS);
    let parts = words.split(['[', ']']).map(|part| {
        part.split_once('|')
            .map_or(part, |(one, many)| if is_one { one } else { many })
    });
    format!("{count} {}", parts.collect::<String>())
}

/// A list for people: the first few names, and how many more there are.
pub(crate) fn first_few(names: impl IntoIterator<Item = impl ToString>) -> String {
    const SHOWN: usize = 8;
    let mut names = names.into_iter();
    let shown = names
        .by_ref()
        .take(SHOWN)
        .map(|name| name.to_string())
        .collect::<Vec<_>>()
        .join(", ");
    match names.count() {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

/// Formats a duration for a stored text: `10 s`, `1.5 s`, `182 ms`, `2 m`.
pub(crate) fn human(duration: Duration) -> String {
    let ms = duration.as_millis();
    match ms {
        0..1_000 => format!("{ms} ms"),
        _ if ms.is_multiple_of(60_000) => format!("{} m", ms / 60_000),
        _ if ms.is_multiple_of(1_000) => format!("{} s", ms / 1_000),
        1_000..60_000 => format!("{}.{} s", ms / 1_000, ms % 1_000 / 100),
        _ => format!("{} s", ms / 1_000),
    }
}

/// Formats a duration for a report: `1.5 s`, `9 m 58 s`, `19 h 40 m`, `3 d`. It is rounded down to two units.
/// No stored text may use this, so that any release can change it.
pub fn time_span(duration: Duration) -> String {
    let seconds = duration.as_secs();
    let ((large, large_unit), (small, small_unit)) = match seconds {
        0..60 => return human(duration),
        60..3_600 => ((60, "m"), (1, "s")),
        3_600..86_400 => ((3_600, "h"), (60, "m")),
        _ => ((86_400, "d"), (3_600, "h")),
    };
    match seconds % large / small {
        0 => format!("{} {large_unit}", seconds / large),
        rest => format!("{} {large_unit} {rest} {small_unit}", seconds / large),
    }
}

/// Formats a restart budget for people: `5 in 10 s`.
pub(crate) fn budget(intensity: Intensity) -> String {
    match intensity {
        Intensity::Limited { max_restarts, within } => format!("{max_restarts} in {}", human(within)),
        Intensity::Unlimited => "unlimited".into(),
    }
}

/// The last `limit` bytes of a text at most. This keeps outside text, such as standard error, from growing the state.
pub(crate) fn clipped(text: &str, limit: usize) -> &str {
    let from = (text.len().saturating_sub(limit)..=text.len()).find(|at| text.is_char_boundary(*at));
    &text[from.unwrap_or(text.len())..]
}

/// The message of an escalation, such as `6 crashes in 10 s`.
pub(crate) fn crashes_in(cluster: &Cluster, crashes: u32, within: Duration) -> String {
    format!("{} in {}", quantity(cluster, crashes, "crash[|es]"), human(within))
}

/// A delay in words.
pub(crate) fn when(delay: Duration) -> String {
    if delay.is_zero() {
        "at once".into()
    } else {
        format!("after {}", human(delay))
    }
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
