//! Builds the sentences about a member that recovers from a failure.

use pando_protocol::ids::Path;
use pando_protocol::timestamp;

use crate::mail::main_line;
use crate::state::cluster::{Cluster, DowntimeStage};
use crate::state::queries::is_held_or_removed;
use crate::state::subtree::upwards;
use crate::state::text::time_span;
use crate::tree::ended_on_purpose::stays_down_in_recovery;

/// The try that a failed member waits for, such as "try 3 starts in 17 s".
pub fn next_try(cluster: &Cluster, path: &Path) -> Option<String> {
    let downtime = cluster.downtime(path)?;
    if downtime.stage != DowntimeStage::Pause {
        return None;
    }
    let left = time_span(downtime.due?.saturating_sub(cluster.head.now));
    Some(format!("try {} starts in {left}", downtime.tries.saturating_add(1)))
}

/// How far the recovery of a member has come.
pub fn progress(cluster: &Cluster, path: &Path) -> Option<String> {
    let downtime = cluster.downtime(path)?;
    let tries = downtime.tries;
    Some(match (downtime.stage, downtime.due) {
        (DowntimeStage::Pause, Some(_)) => next_try(cluster, path)?,
        (DowntimeStage::Pause, None) => "it starts again with its supervisor".into(),
        (DowntimeStage::Try, Some(due)) => {
            let left = time_span(due.saturating_sub(cluster.head.now));
            format!("try {tries} is running, and must last {left} more")
        }
        (DowntimeStage::Try, None) => format!("try {tries} has begun, but {} is not healthy yet", downtime.culprit),
    })
}

/// Names the first cause and the tries of the downtime of a member, or of one above or below it. The text
/// continues a sentence.
pub(super) fn story(cluster: &Cluster, path: &Path) -> Option<String> {
    let around = cluster.downtimes_around(path).into_iter().map(|(at, _)| at);
    let at = around.chain(cluster.index.downtimes.within(path)).next()?;
    let downtime = cluster.downtime(&at)?;
    let tries = match (downtime.stage, downtime.tries) {
        // The last cause is still the first one.
        (DowntimeStage::Pause, 0) => return None,
        (DowntimeStage::Pause, 1) => "1 try has failed".into(),
        (DowntimeStage::Pause, tries) => format!("{tries} tries have failed"),
        (DowntimeStage::Try, _) => progress(cluster, &at)?,
    };
    let subject = if at == *path { "it" } else { at.as_str() };
    let since = timestamp::to_second(downtime.since);
    let stderr = downtime
        .first_cause
        .innermost()
        .and_then(|cause| main_line(&cause.stderr));
    let stderr = stderr.map(|line| format!(" ({line})")).unwrap_or_default();
    Some(format!(
        "; {tries}; {subject} failed first at {since}: {}{stderr}",
        downtime.first_cause
    ))
}

/// What happens next to a member that is down, if it or a supervisor above it pauses before a try.
pub(super) fn outlook(cluster: &Cluster, path: &Path) -> Option<String> {
    let mut around = cluster.downtimes_around(path).into_iter();
    let (at, next) = around.find_map(|(at, _)| Some((at.clone(), next_try(cluster, &at)?)))?;
    if is_held_or_removed(cluster, path) {
        return None;
    }
    if at == *path {
        let is_one_start = cluster.process(path).is_some() && cluster.recovery_of(path)?.one_start;
        let budgets = if is_one_start { "" } else { ", with fresh budgets" };
        return Some(format!("{next}{budgets}; `pando restart {at}` starts it now"));
    }
    if upwards(path)
        .take_while(|below| *below != at)
        .any(|below| stays_down_in_recovery(cluster, &below).is_some())
    {
        return Some(format!(
            "nothing, because the recovery of {at} leaves it down; `pando restart {at}` starts all afresh"
        ));
    }
    Some(format!(
        "waits for {at}, whose {next}; `pando restart {at}` starts it now"
    ))
}
