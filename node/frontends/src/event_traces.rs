//! Makes spans from applied events. Every voter follows the events, but only the leader exports the spans.

mod applies;
mod letters;

use std::collections::BTreeSet;
use std::time::Duration;

use pando_node_consensus::control::Control;
use pando_node_host::deadline::until;
use pando_node_telemetry::traces::{Span, Traces};
use pando_supervision::EventKind;
use tokio::sync::broadcast::error::RecvError;
use tokio::time::Instant;

use self::applies::Applies;
use self::letters::TracedDeadLetters;

/// Follows what happens in the cluster of this name.
pub async fn follow(control: Control, traces: Traces, cluster: String) {
    let mut feed = control.events.subscribe();
    let mut applies = Applies::new(cluster);
    let mut letters = TracedDeadLetters::of(&control.published.borrow().cluster);
    // Cluster time, as it was when the newest event came.
    let mut event_time = Duration::ZERO;
    let mut at = Instant::now();
    let export = |ended: Vec<Span>| {
        if control.leads() {
            ended.into_iter().for_each(|span| traces.end(span));
        }
    };
    loop {
        let deadline = applies.next_deadline();
        let due = deadline.map(|deadline| at + deadline.saturating_sub(event_time));
        let received = tokio::select! {
            biased;
            received = feed.recv() => received,
            // A child that waits for a slot in a quiet cluster causes no event that would end its trace.
            () = until(due) => {
                export(deadline.map(|deadline| applies.expire(deadline)).unwrap_or_default());
                continue;
            }
        };
        let events = match received {
            Ok(events) => events,
            Err(RecvError::Lagged(batches)) => {
                tracing::warn!(
                    batches,
                    "too much happened at once to be traced: traces that were open are left out"
                );
                applies.forget();
                letters = TracedDeadLetters::of(&control.published.borrow().cluster);
                continue;
            }
            Err(RecvError::Closed) => return,
        };
        // The state is published before its events are sent, so it is at least as new as they are.
        let state = control.published.borrow().cluster.clone();
        let mut ended = Vec::new();
        for event in events.iter() {
            ended.extend(applies.handle_event(event, &state));
            event_time = event.at;
            at = Instant::now();
        }
        let is_of_letters = |kind| {
            matches!(
                kind,
                EventKind::MessageDead | EventKind::LettersRedriven | EventKind::MailPurged | EventKind::MailboxClosed
            )
        };
        let changed = events
            .iter()
            .filter(|event| is_of_letters(event.kind))
            .filter_map(|event| event.path.as_ref());
        for mailbox in changed.collect::<BTreeSet<_>>() {
            ended.extend(letters.new_spans(mailbox, &state));
        }
        export(ended);
    }
}

#[cfg(test)]
mod tests;
