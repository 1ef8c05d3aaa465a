//! Runs one source for each node, including the nodes that join while a log is followed.

use std::collections::BTreeSet;
use std::time::{Duration, UNIX_EPOCH};

use pando_node_host::threads::Pool;
use pando_protocol::ids::NodeName;
use pando_protocol::logs::{LogProgress, LogRequest};
use pando_protocol::message::Item;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use super::merge::Merge;
use super::source::{LogNodes, LogSource};

/// If lines are followed, the first ones wait this long for those of slower nodes.
const GATHER: Duration = Duration::from_millis(300);
/// How often a follower looks for new nodes.
const NEW_NODES_EVERY: Duration = Duration::from_secs(1);

/// The lines of all nodes. Dropping it cancels the sources.
pub struct LogCollector {
    request: LogRequest,
    nodes: LogNodes,
    began: Duration,
    asked: BTreeSet<NodeName>,
    next_poll: Instant,
    sources: JoinSet<Option<NodeName>>,
    merge: Merge,
}

impl LogCollector {
    /// Asks every known node. Nodes that are down are included, because each may have run the child.
    pub fn start(request: LogRequest, nodes: LogNodes) -> Self {
        let began = UNIX_EPOCH.elapsed().unwrap_or_default();
        let next_poll = Instant::now();
        let (asked, sources, merge) = Default::default();
        let mut collector = Self {
            request,
            nodes,
            began,
            asked,
            next_poll,
            sources,
            merge,
        };
        collector.ask_new_nodes(false);
        collector
    }

    /// The next items, or `None` when all sources have ended.
    pub async fn next(&mut self) -> Option<Vec<Item>> {
        if !self.request.follow {
            return self.merge.next().await;
        }
        loop {
            if Instant::now() >= self.next_poll {
                self.ask_new_nodes(true);
            }
            if let Ok(items) = timeout_at(self.next_poll, self.merge.next()).await {
                return items;
            }
        }
    }

    /// A node that should have sent more lines than it did.
    pub async fn incomplete_node(self) -> Option<NodeName> {
        self.sources.join_all().await.into_iter().flatten().next()
    }

    fn ask_new_nodes(&mut self, is_late: bool) {
        self.next_poll = Instant::now() + NEW_NODES_EVERY;
        let names = self
            .request
            .options
            .node
            .clone()
            .map_or_else(|| self.nodes.names(), |only| [only].into());
        for name in names.into_iter().filter(|name| self.asked.insert(name.clone())) {
            let mut request = self.request.clone();
            if let Some(resume) = &mut request.options.resume {
                resume.positions.retain(|node, _| *node == name);
            }
            let (blocks, feed) = mpsc::channel(1);
            self.merge.add(feed, request.follow.then(|| Instant::now() + GATHER));
            let source = LogSource::new(name, self.nodes.clone(), LogProgress::new(request, self.began), blocks);
            self.sources.spawn_on(source.run(is_late), &Pool::Read.handle());
        }
    }
}
