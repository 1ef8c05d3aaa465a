//! Downloads files into the cache. Children that need the same file share one download.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use pando_client::web::own_variable;
use pando_node_host::threads::DiskThreads;
use pando_protocol::files::{Checksum, ChildFile};
use pando_protocol::spec::CheckHeaders;
use tokio::sync::Semaphore;

use super::shared_work::SharedWork;
use super::web;
use super::{FileFolder, on_own_thread};

/// The most downloads that run at once. Further downloads wait.
const AT_ONCE: usize = 4;
/// The pauses before the retries after a failure that may be temporary.
const PAUSES: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(2)];

#[derive(Clone)]
pub(super) struct Downloads {
    cache: FileFolder,
    in_progress: SharedWork<(Checksum, String, CheckHeaders)>,
    permits: Arc<Semaphore>,
}

impl Downloads {
    pub fn new(cache: FileFolder) -> Self {
        Self {
            cache,
            in_progress: SharedWork::default(),
            permits: Arc::new(Semaphore::new(AT_ONCE)),
        }
    }

    /// Downloads a file into the node's cache unless it is there already. The download continues if this future is
    /// dropped.
    #[expect(clippy::disallowed_methods, reason = "on the disk threads")]
    pub async fn finish(&self, file: &ChildFile, headers: CheckHeaders) -> Result<(), String> {
        let cache = self.cache.clone();
        let checksum = file.checksum;
        let url = file.url.clone().unwrap_or_default();
        if DiskThreads::Bulk.run(move || cache.renew(checksum)).await {
            return Ok(());
        }
        let key = (checksum, url.clone(), headers.clone());
        let from = url.clone();
        let cache = self.cache.clone();
        let permits = self.permits.clone();
        let work = async move {
            let _permit = permits.acquire().await;
            on_own_thread(move || download(checksum, &from, &headers, &cache)).await
        };
        let result = self.in_progress.finish(key, work).await;
        result.map_err(|why| format!("cannot download {:?} from {}: {why}", file.to, host(&url)))
    }
}

#[expect(clippy::disallowed_methods, reason = "on a thread of its own")]
fn download(file: Checksum, url: &str, headers: &CheckHeaders, cache: &FileFolder) -> Result<(), String> {
    let mut pauses = PAUSES.into_iter();
    while !cache.renew(file) {
        let body = web::get(url, headers, &own_variable);
        let Err(error) = body.and_then(|body| cache.receive(file, body)) else {
            break;
        };
        match pauses.next() {
            Some(pause) if error.kind() != io::ErrorKind::InvalidData => std::thread::sleep(pause),
            _ => return Err(error.to_string()),
        }
    }
    Ok(())
}

/// The host of a URL. Error messages name only the host, because the rest of a URL may hold a password or a token.
fn host(url: &str) -> &str {
    let authority = url.split(['/', '?', '#']).nth(2).unwrap_or_default();
    authority.rsplit('@').next().unwrap_or_default()
}
