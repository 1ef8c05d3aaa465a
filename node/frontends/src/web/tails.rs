//! Follows the logs that open pages show. All pages of one path share one stream.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use pando_node_api::{Api, Caller};
use pando_node_host::threads::Pool;
use pando_protocol::ids::Path;
use pando_protocol::logs::{LogReadOptions, LogRequest};
use pando_protocol::message::Item;
use pando_protocol::role::Role;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::widgets::shortened;

/// The newest lines that are kept. With [`LINE_BYTES`] they fit the memory that the API reserves for a stream.
pub const LINES_KEPT: usize = 200;
pub const LINE_BYTES: usize = 1_000;
/// A stream ends if no page has asked for it in this time.
const UNUSED: Duration = Duration::from_secs(10);
/// A new page waits this long for the first lines.
const FIRST_LINES: Duration = Duration::from_millis(250);
/// A stream that ended is opened again after this time.
const RETRY: Duration = Duration::from_secs(2);

/// The end of a log.
#[derive(Clone, Default)]
pub struct LogTail {
    /// Counts up with each item, from a random number.
    pub version: u64,
    /// Lines and notes, each with the key by which a browser recognizes it.
    pub items: imbl::Vector<(u64, Arc<Item>)>,
}

/// The logs that are followed, by their path and by whether an admin reads them. Only admins see the logs of tasks.
#[derive(Default)]
pub struct LogTails(Mutex<BTreeMap<(Path, bool), TailFollower>>);

struct TailFollower {
    tail: watch::Receiver<LogTail>,
    used: Arc<Notify>,
    _task: JoinSet<()>,
}

impl LogTails {
    /// The newest lines at and below `path`. The caller must be allowed to read them.
    pub async fn follow(&self, api: &Arc<Api>, caller: &Caller, path: Path) -> LogTail {
        let (mut tail, is_new) = {
            let mut followers = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            followers.retain(|_, follower| follower.tail.has_changed().is_ok());
            let key = (path.clone(), caller.role == Role::Admin);
            let is_new = !followers.contains_key(&key);
            let follower = followers
                .entry(key)
                .or_insert_with(|| start(api.clone(), caller.clone(), path));
            follower.used.notify_one();
            (follower.tail.clone(), is_new)
        };
        if is_new {
            _ = timeout(FIRST_LINES, tail.wait_for(|tail| !tail.items.is_empty())).await;
        }
        tail.borrow().clone()
    }
}

fn start(api: Arc<Api>, caller: Caller, path: Path) -> TailFollower {
    let (sender, tail) = watch::channel(LogTail {
        version: rand::random::<u32>().into(),
        ..LogTail::default()
    });
    let used = Arc::new(Notify::new());
    let mut task = JoinSet::new();
    let uses = used.clone();
    let follow = async move {
        tokio::select! {
            () = async { while timeout(UNUSED, uses.notified()).await.is_ok() {} } => {}
            () = read(&api, &caller, path, &sender) => {}
        }
        sender.send_replace(LogTail::default());
    };
    task.spawn_on(follow, &Pool::Read.handle());
    TailFollower {
        tail,
        used,
        _task: task,
    }
}

async fn read(api: &Arc<Api>, caller: &Caller, path: Path, tail: &watch::Sender<LogTail>) {
    let options = LogReadOptions {
        recursive: true,
        ..LogReadOptions::default()
    };
    match api
        .items(
            caller,
            LogRequest {
                path,
                tail: LINES_KEPT as u32,
                follow: true,
                options,
            }
            .into(),
        )
        .await
    {
        Ok(mut stream) => {
            while let Some(items) = stream.next().await {
                tail.send_modify(|tail| items.into_iter().for_each(|item| tail.push(item)));
            }
        }
        Err(refusal) => tail.send_modify(|tail| tail.push(Item::Failed(refusal))),
    }
    sleep(RETRY).await;
}

impl LogTail {
    fn push(&mut self, mut item: Item) {
        match &mut item {
            Item::Log(line) => line.line = shortened(&line.line, LINE_BYTES).into_owned(),
            Item::Note(_) | Item::Failed(_) => {}
            _ => return,
        }
        self.version += 1;
        self.items
            .push_back((key_of(&item).unwrap_or(self.version), Arc::new(item)));
        if self.items.len() > LINES_KEPT {
            self.items.pop_front();
        }
    }
}

/// A key that all voters give to the same line, because a proxy may send each request of a page to another voter.
fn key_of(item: &Item) -> Option<u64> {
    let Item::Log(line) = item else { return None };
    let position = line.position?;
    let mut hasher = DefaultHasher::new();
    (&line.node, &line.path, position.series, position.offset).hash(&mut hasher);
    Some(hasher.finish())
}
