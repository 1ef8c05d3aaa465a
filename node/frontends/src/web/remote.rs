//! Fetches data from other nodes in the background, so that a dead node never delays a page.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use pando_node_api::{Api, Caller};
use pando_protocol::message::{Found, Freshness, Query};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

/// An answer serves all pages for this long.
const REUSED_FOR: Duration = Duration::from_secs(5);
/// An older answer is not shown.
const KEPT_FOR: Duration = Duration::from_secs(10);
/// A new page waits this long for the first answer.
const FIRST_ANSWER: Duration = Duration::from_millis(250);
/// Pages with further queries do without their answers.
const MOST_QUERIES: usize = 256;

/// The queries of the open pages.
#[derive(Default)]
pub struct RemoteReports(Mutex<Vec<RemoteReport>>);

struct RemoteReport {
    query: Query,
    asked: Instant,
    answer: watch::Sender<Option<(u32, Arc<Found>)>>,
    task: JoinSet<()>,
}

impl RemoteReports {
    /// The newest answer, and a number that changes with it. The caller must be allowed to make this query.
    pub async fn newest(&self, api: &Arc<Api>, caller: &Caller, query: Query) -> Option<(u32, Arc<Found>)> {
        let mut first = {
            let mut reports = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            reports.retain(|report| report.asked.elapsed() < KEPT_FOR);
            if let Some(report) = reports.iter_mut().find(|report| report.query == query) {
                if report.asked.elapsed() >= REUSED_FOR {
                    report.ask(api.clone(), caller.clone());
                }
                return report.answer.borrow().clone();
            }
            if reports.len() >= MOST_QUERIES {
                return None;
            }
            let (answer, first) = watch::channel(None);
            let mut report = RemoteReport {
                query,
                asked: Instant::now(),
                answer,
                task: JoinSet::new(),
            };
            report.ask(api.clone(), caller.clone());
            reports.push(report);
            first
        };
        _ = timeout(FIRST_ANSWER, first.changed()).await;
        first.borrow().clone()
    }
}

impl RemoteReport {
    fn ask(&mut self, api: Arc<Api>, caller: Caller) {
        let query = self.query.clone();
        let answer = self.answer.clone();
        // Only the leader knows how far the voters are.
        let freshness = if query == Query::Cluster {
            Freshness::Linearizable
        } else {
            Freshness::Stale
        };
        self.asked = Instant::now();
        self.task = JoinSet::new();
        self.task.spawn(async move {
            let found = timeout(REUSED_FOR / 2, api.query(&caller, query, freshness))
                .await
                .ok()
                .and_then(Result::ok);
            let before = answer.borrow().clone();
            answer.send_replace(found.map(|(found, _)| {
                before
                    .filter(|(_, known)| **known == found)
                    .unwrap_or_else(|| (rand::random(), Arc::new(found)))
            }));
        });
    }
}
