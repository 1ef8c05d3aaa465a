//! Downloads files into the cache. Children that need the same file share one download.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use pando_node_host::threads::DiskThreads;
use pando_protocol::files::{Checksum, ChildFile};
use pando_protocol::spec::CheckHeaders;
use tokio::sync::Semaphore;

use super::shared_work::SharedWork;
use super::web::{self, DOWNLOAD_LIMIT, SILENCE_LIMIT};
use super::{FileFolder, on_own_thread};

/// The size of the largest download. The cache can hold two of them, such as the old and the new version of a program.
const MAX_DOWNLOAD: u64 = 2 << 30;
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
        let Err(error) = request(file, url, headers, cache) else {
            break;
        };
        let (may_pass, why) = match error {
            ureq::Error::StatusCode(code) => (
                code >= 500 || matches!(code, 408 | 429),
                format!("the server answered with {code}"),
            ),
            ureq::Error::Io(error) => (error.kind() != io::ErrorKind::InvalidData, error.to_string()),
            ureq::Error::BodyExceedsLimit(_) => (false, format!("it is larger than {} GiB", MAX_DOWNLOAD >> 30)),
            ureq::Error::Timeout(ureq::Timeout::Global) => (
                false,
                format!("it takes longer than {} minutes", DOWNLOAD_LIMIT.as_secs() / 60),
            ),
            ureq::Error::Timeout(_) => (true, format!("the server was silent for {SILENCE_LIMIT:?}")),
            ureq::Error::ConnectionFailed => (true, "no connection could be made".into()),
            other => (false, other.to_string()),
        };
        if !may_pass {
            return Err(why);
        }
        std::thread::sleep(pauses.next().ok_or(why)?);
    }
    Ok(())
}

fn request(file: Checksum, url: &str, headers: &CheckHeaders, cache: &FileFolder) -> Result<(), ureq::Error> {
    let body = web::get(url, headers, &|name| std::env::var(name).ok())?;
    if body.content_length().is_some_and(|length| length > MAX_DOWNLOAD) {
        return Err(ureq::Error::BodyExceedsLimit(MAX_DOWNLOAD));
    }
    Ok(cache.receive(file, body.into_with_config().limit(MAX_DOWNLOAD + 1).reader())?)
}

/// The host of a URL. Error messages name only the host, because the rest of a URL may hold a password or a token.
fn host(url: &str) -> &str {
    let authority = url.split(['/', '?', '#']).nth(2).unwrap_or_default();
    authority.rsplit('@').next().unwrap_or_default()
}
