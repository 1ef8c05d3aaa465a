//! Runs a long operation, such as a download, once for all tasks that need it at the same time.
//! The operation continues even if all of them stop waiting.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use pando_node_host::threads::Pool;
use tokio::sync::watch;
use tokio::time::Instant;

use super::QUESTION_LIMIT;

type Outcome = Option<Result<(), String>>;

/// The operations in progress, by their key. Clones refer to the same map.
#[derive(Clone)]
pub(super) struct SharedWork<K>(Arc<Mutex<BTreeMap<K, watch::Receiver<Outcome>>>>);

impl<K> Default for SharedWork<K> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<K: Ord + Clone + Send + 'static> SharedWork<K> {
    /// Waits for the operation with this key. `work` runs only if no such operation is in progress.
    pub async fn finish(
        &self,
        key: K,
        work: impl Future<Output = Result<(), String>> + Send + 'static,
    ) -> Result<(), String> {
        self.finish_and_keep(key, work, |has_succeeded, _| (!has_succeeded).then_some(QUESTION_LIMIT))
            .await
    }

    /// Works like [`Self::finish`]. `kept_for` learns whether the work succeeded and how long it took, and says for how
    /// long later callers get the same result.
    pub async fn finish_and_keep(
        &self,
        key: K,
        work: impl Future<Output = Result<(), String>> + Send + 'static,
        kept_for: fn(bool, Duration) -> Option<Duration>,
    ) -> Result<(), String> {
        let begin = || {
            let (report, outcome) = watch::channel(None);
            let all = self.clone();
            let key = key.clone();
            Pool::Work.handle().spawn(async move {
                let begun = Instant::now();
                let result = work.await;
                if let Some(time) = kept_for(result.is_ok(), begun.elapsed()) {
                    // Publish the result, but leave the operation in the map for a while. A client that polls for the
                    // result then sees it, instead of starting the operation again.
                    report.send_replace(Some(result.clone()));
                    tokio::time::sleep(time).await;
                }
                all.in_progress().remove(&key);
                report.send_replace(Some(result));
            });
            outcome
        };
        let mut outcome = self.in_progress().entry(key.clone()).or_insert_with(begin).clone();
        let result = outcome
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|result| result.clone());
        result.unwrap_or_else(|| Err("the node is stopping".into()))
    }

    fn in_progress(&self) -> MutexGuard<'_, BTreeMap<K, watch::Receiver<Outcome>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
