//! Streams events from this node's state.

use pando_node_host::memory::Share;
use pando_protocol::message::Item;
use pando_supervision::{Cluster, report};

use crate::Api;
use crate::routing::items::{ItemSink, StreamStop};
use crate::routing::read_queue::Busy;

/// Events that are encoded and sent together. Other tasks can run after them.
const EVENTS_AT_ONCE: usize = 256;
/// The memory that a stream of events is taken to need, with its connection.
const STREAM_BYTES: u64 = 128 << 10;

impl Api {
    /// Streams events after `after`, and new ones as they are applied here where `follow` says so.
    pub(crate) async fn stream_events(
        &self,
        after: u64,
        last: Option<u32>,
        follow: bool,
        sink: &ItemSink,
    ) -> Result<(), StreamStop> {
        let Some(control) = &self.control else {
            return Err(StreamStop::Broken);
        };
        let Some(_reserved) = self.memory.reserve(Share::Streams, STREAM_BYTES) else {
            return Err(self
                .busy(Busy("its memory for logs and events is used up".into()))
                .into());
        };
        let end = control.published.borrow().cluster.head.next_event;
        let mut next = first_of_last(&control.cluster(), after.saturating_add(1), last);
        let mut published = control.published.clone();
        let mut is_in_gap = false;
        loop {
            let cluster = control.cluster();
            let mut items = events_from(&cluster, &mut next);
            // The older events may take several rounds, and one note covers them all.
            items.retain(|item| !(is_in_gap && matches!(item, Item::Note(_))));
            is_in_gap = cluster.events.first_number().is_some_and(|oldest| next < oldest);
            drop(cluster);
            sink.send(items).await?;
            tokio::task::yield_now().await;
            if !follow && next >= end {
                return Ok(());
            }
            if published
                .wait_for(|published| published.cluster.head.next_event > next)
                .await
                .is_err()
            {
                return Err(StreamStop::Broken);
            }
        }
    }
}

/// From where on the `last` events are, of those from `next` on.
fn first_of_last(cluster: &Cluster, next: u64, last: Option<u32>) -> u64 {
    match last.map(|last| last as usize) {
        Some(last) if last <= cluster.events.count() => next.max(cluster.head.next_event - last as u64),
        Some(_) | None => next,
    }
}

/// The first events from `next` on, which moves behind them. It never moves back: a follower may know more than this voter.
fn events_from(cluster: &Cluster, next: &mut u64) -> Vec<Item> {
    let mut items = Vec::new();
    let oldest = cluster.events.first_number().unwrap_or(cluster.head.next_event);
    if *next < oldest && oldest > 1 && *next > 1 {
        let has_older = cluster
            .events
            .since(*next)
            .next()
            .is_some_and(|event| event.number < oldest);
        let except = if has_older {
            ", except those about requests, nodes and failures"
        } else {
            ""
        };
        items.push(Item::Note(format!(
            "events {next} to {} are no longer kept{except}",
            oldest - 1
        )));
    }
    for event in cluster.events.since(*next).take(EVENTS_AT_ONCE) {
        items.push(Item::Event(report::event_row(event)));
        *next = event.number + 1;
    }
    if cluster
        .events
        .since(*next)
        .next()
        .is_none_or(|event| event.number >= oldest)
    {
        *next = (*next).max(oldest);
    }
    items
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use pando_protocol::session::{NodeRole, SessionRequest};
    use pando_supervision::{Command, Stamp, apply};

    use super::*;

    /// A state with `count` events.
    fn with_events(count: u64) -> Cluster {
        let mut cluster = Cluster::default();
        for nonce in 1..=count {
            let node = "n1".parse().unwrap();
            let address = String::new();
            let role = NodeRole::Agent;
            let labels = vec![];
            let proven_over = vec![];
            let stopped = vec![];
            let request = SessionRequest {
                node,
                nonce,
                address,
                role,
                labels,
                slots: 1,
                pid: 1,
                proven_over,
                stopped,
            };
            apply(
                &mut cluster,
                Stamp {
                    at: Duration::ZERO,
                    wall: 0,
                },
                Command::GrantSession(request),
            )
            .outcome
            .unwrap();
        }
        cluster
    }

    #[test]
    fn an_event_stream_repeats_nothing_on_a_voter_that_lags() {
        let behind = with_events(2);
        let known = with_events(4).head.next_event;
        let mut next = known;
        assert_eq!(events_from(&behind, &mut next), vec![]);
        assert_eq!(next, known);
        assert_eq!(events_from(&with_events(5), &mut next).len(), 1);
        assert_eq!(next, known + 1);
    }

    #[test]
    fn a_request_for_the_last_events_gets_only_those() {
        let cluster = with_events(5);
        let selected = |next, last| {
            let mut next = first_of_last(&cluster, next, last);
            events_from(&cluster, &mut next).len()
        };
        assert_eq!(
            [
                selected(1, None),
                selected(1, Some(9)),
                selected(1, Some(5)),
                selected(1, Some(2)),
                selected(1, Some(0))
            ],
            [5, 5, 5, 2, 0]
        );
        assert_eq!(
            [selected(3, Some(4)), selected(5, Some(4)), selected(9, Some(4))],
            [3, 1, 0],
            "none that was seen"
        );
    }

    #[test]
    fn a_note_names_the_events_that_are_no_longer_kept() {
        let mut cluster = with_events(5);
        cluster.events = cluster.events.since(4).cloned().collect();
        let mut next = 2;
        let items = events_from(&cluster, &mut next);
        assert_eq!(items[0], Item::Note("events 2 to 3 are no longer kept".into()));
        assert_eq!((items.len(), next), (3, 6));
    }
}
