//! Runs a long operation, such as a download, once for all tasks that need it at the same time. The operation continues
//! even if all of them stop waiting.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use pando_node_host::threads::Pool;
use tokio::sync::watch;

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
        let begin = || {
            let ((report, outcome), all, key) = (watch::channel(None), self.clone(), key.clone());
            Pool::Work.handle().spawn(async move {
                let result = work.await;
                if result.is_err() {
                    // Publish the error, but leave the operation in the map for a while. A client that polls for the
                    // result then sees the error, instead of starting the operation again.
                    report.send_replace(Some(result.clone()));
                    tokio::time::sleep(QUESTION_LIMIT).await;
                }
                all.in_progress().remove(&key);
                report.send_replace(Some(result));
            });
            outcome
        };
        let mut outcome = self.in_progress().entry(key.clone()).or_insert_with(begin).clone();
        let result = outcome.wait_for(Option::is_some).await.ok().and_then(|result| result.clone());
        result.unwrap_or_else(|| Err("the node is stopping".into()))
    }

    fn in_progress(&self) -> MutexGuard<'_, BTreeMap<K, watch::Receiver<Outcome>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
