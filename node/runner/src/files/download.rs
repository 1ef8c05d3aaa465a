//! Downloads files into the cache. Children that need the same file share one download.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use pando_protocol::files::{Checksum, ChildFile};
use tokio::sync::{Semaphore, watch};

use super::web::{self, DOWNLOAD_LIMIT, SILENCE_LIMIT};
use super::{FileFolder, QUESTION_LIMIT, on_own_thread};
use crate::threads::{DiskThreads, Pool};

/// The largest download. The cache has room for two, the old and the new version of a program.
const MAX_DOWNLOAD: u64 = 2 << 30;
/// Further downloads wait.
const AT_ONCE: usize = 4;
/// The pauses before further tries, if the failure may pass.
const PAUSES: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(2)];

type DownloadResult = Option<Result<(), String>>;
type UnderWay = BTreeMap<(Checksum, String), watch::Receiver<DownloadResult>>;

#[derive(Clone)]
pub(super) struct Downloads {
    cache: FileFolder,
    under_way: Arc<Mutex<UnderWay>>,
    turns: Arc<Semaphore>,
}

impl Downloads {
    pub fn new(cache: FileFolder) -> Self {
        Self { cache, under_way: Arc::default(), turns: Arc::new(Semaphore::new(AT_ONCE)) }
    }

    /// Returns when the file is in the cache. If the caller gives up, the download continues.
    #[expect(clippy::disallowed_methods, reason = "on the disk threads")]
    pub async fn finish(&self, file: &ChildFile) -> Result<(), String> {
        let (cache, checksum, url) = (self.cache.clone(), file.checksum, file.url.clone().unwrap_or_default());
        if DiskThreads::Bulk.run(move || cache.renew(checksum)).await {
            return Ok(());
        }
        let begin = || {
            let (report, result) = watch::channel(None);
            Pool::Work.handle().spawn(self.clone().run(checksum, url.clone(), report));
            result
        };
        let mut result = self.under_way().entry((checksum, url.clone())).or_insert_with(begin).clone();
        let result = result.wait_for(Option::is_some).await.ok().and_then(|result| result.clone());
        let result = result.unwrap_or_else(|| Err("the node is stopping".into()));
        result.map_err(|why| format!("cannot download {:?} from {}: {why}", file.to, host(&url)))
    }

    async fn run(self, file: Checksum, url: String, report: watch::Sender<DownloadResult>) {
        let (cache, from, turn) = (self.cache.clone(), url.clone(), self.turns.acquire().await);
        let result = on_own_thread(move || download(file, &from, &cache)).await;
        drop(turn);
        if result.is_err() {
            // A client that polls must see the failure instead of starting the download again.
            report.send_replace(Some(result.clone()));
            tokio::time::sleep(QUESTION_LIMIT).await;
        }
        self.under_way().remove(&(file, url));
        report.send_replace(Some(result));
    }

    fn under_way(&self) -> MutexGuard<'_, UnderWay> {
        self.under_way.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[expect(clippy::disallowed_methods, reason = "on a thread of its own")]
fn download(file: Checksum, url: &str, cache: &FileFolder) -> Result<(), String> {
    let mut pauses = PAUSES.into_iter();
    while !cache.renew(file) {
        let Err(error) = request(file, url, cache) else { break };
        let (may_pass, why) = match error {
            ureq::Error::StatusCode(code) => {
                (code >= 500 || matches!(code, 408 | 429), format!("the server answered with {code}"))
            }
            ureq::Error::Io(error) => (error.kind() != io::ErrorKind::InvalidData, error.to_string()),
            ureq::Error::BodyExceedsLimit(_) => (false, format!("it is larger than {} GiB", MAX_DOWNLOAD >> 30)),
            ureq::Error::Timeout(ureq::Timeout::Global) => {
                (false, format!("it takes longer than {} minutes", DOWNLOAD_LIMIT.as_secs() / 60))
            }
            ureq::Error::Timeout(_) => (true, format!("the server was silent for {SILENCE_LIMIT:?}")),
            ureq::Error::ConnectionFailed => (true, "no connection could be made".into()),
            other => (false, other.to_string()),
        };
        std::thread::sleep(pauses.next().filter(|_| may_pass).ok_or(why)?);
    }
    Ok(())
}

fn request(file: Checksum, url: &str, cache: &FileFolder) -> Result<(), ureq::Error> {
    let body = web::get(url, &|name| std::env::var(name).ok())?;
    if body.content_length().is_some_and(|length| length > MAX_DOWNLOAD) {
        return Err(ureq::Error::BodyExceedsLimit(MAX_DOWNLOAD));
    }
    Ok(cache.receive(file, body.into_with_config().limit(MAX_DOWNLOAD + 1).reader())?)
}

/// Messages name only the host, because the rest of a URL may hold a password or a token.
fn host(url: &str) -> &str {
    let authority = url.split(['/', '?', '#']).nth(2).unwrap_or_default();
    authority.rsplit('@').next().unwrap_or_default()
}
