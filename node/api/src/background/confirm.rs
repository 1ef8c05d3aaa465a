//! Checks regularly that a leader confirms this voter's state, and caches the result briefly for `freshness`.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use pando_node_consensus::control::Control;
use pando_node_consensus::freshness::FreshnessEnds;
use pando_protocol::ids::NodeName;
use pando_protocol::message::{Call, Found, Freshness, Query, Reply};
use tokio::time::Instant;

use crate::Api;
use crate::routing::forward::Forwarded;

/// A result is reused for this long, so that any number of health requests costs little.
const REUSE: Duration = Duration::from_millis(300);
/// The leader has this long to prove its leadership. Health requests usually wait for a second.
const LIMIT: Duration = Duration::from_millis(900);
/// The interval of checks if no caller asks. They keep the age of the view accurate when an outage begins unobserved.
const UNASKED: Duration = Duration::from_secs(1);
/// While the beats of this node are answered promptly, they show that a leader has a majority. Then the node asks only this often.
const UNASKED_WHILE_LEASED: Duration = Duration::from_secs(10);
/// The oldest that a lease gets while beats are answered promptly.
const PROMPT: Duration = Duration::from_millis(300);

impl Api {
    /// Keeps the freshness of this voter's state current, and answers the questions about it.
    pub fn keep_fresh(self: Arc<Self>, control: Control, freshness_ends: FreshnessEnds) -> BoxFuture<'static, ()> {
        Box::pin(self.answer_freshness(control, freshness_ends))
    }

    async fn answer_freshness(self: Arc<Self>, control: Control, freshness_ends: FreshnessEnds) {
        let FreshnessEnds { mut questions, seen } = freshness_ends;
        let mut tried: Option<Instant> = None;
        let mut unasked = Instant::now();
        loop {
            let question = tokio::select! {
                biased;
                question = questions.recv() => match question {
                    Some(question) => Some(question),
                    None => return,
                },
                () = tokio::time::sleep_until(unasked) => None,
            };
            let is_known = seen.borrow().leader.is_some()
                && tried.is_some_and(|tried| tried.elapsed() < UNASKED_WHILE_LEASED)
                && !control.is_left_behind(&self.troubles.detours);
            if question.is_none() && is_known && self.children.presence().lease_age.is_some_and(|age| age < PROMPT) {
                seen.send_modify(|view| view.confirmed_at = view.confirmed_at.max(Instant::now() - PROMPT));
                unasked = Instant::now() + UNASKED;
                continue;
            }
            if tried.is_none_or(|tried| tried.elapsed() >= REUSE) {
                let began = Instant::now();
                let leader = self.confirm(&control, began + LIMIT).await;
                tried = Some(Instant::now());
                unasked = Instant::now() + UNASKED;
                seen.send_modify(|view| {
                    if leader.is_some() {
                        view.confirmed_at = began;
                        view.has_caught_up = true;
                    }
                    view.leader = leader;
                });
            }
            let view = seen.borrow().clone();
            // Also answer the callers that have arrived meanwhile. Some of them may have given up.
            let mut next = question;
            while let Some(question) = next {
                _ = question.send(view.clone());
                next = questions.try_recv().ok();
            }
        }
    }

    /// Returns the leader once it has proved its leadership and this node has applied all entries committed before
    /// that.
    async fn confirm(&self, control: &Control, end: Instant) -> Option<NodeName> {
        let call = Call::Read {
            query: Query::Cluster,
            freshness: Freshness::Linearizable,
        };
        let limit = end.saturating_duration_since(Instant::now());
        let answered = tokio::time::timeout_at(end, self.to_leader(control, &call, limit, limit)).await;
        let Ok(Forwarded::Answered(Ok(Reply::Found {
            found: Found::Cluster(row),
            view: _,
        }))) = answered
        else {
            return None;
        };
        let mut published = control.published.clone();
        let is_there = |applied: u64| applied >= row.applied;
        let caught_up = async move {
            published
                .wait_for(|now| is_there(now.applied.map_or(0, |applied| applied.index)))
                .await
                .is_ok()
        };
        match tokio::time::timeout_at(end, caught_up).await {
            Ok(true) => row.leader,
            Ok(false) | Err(_) => None,
        }
    }
}
