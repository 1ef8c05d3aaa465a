//! Merges the lines of several nodes by time, as they come.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use pando_protocol::message::Item;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

/// If a node has sent a block, it has this long to send the next one before newer lines of other nodes overtake it.
const NEXT_BLOCK: Duration = Duration::from_millis(20);

/// The merged lines. Those of one node keep their order.
#[derive(Default)]
pub struct Merge {
    feeds: Vec<Feed>,
}

struct Feed {
    blocks: mpsc::Receiver<Vec<Item>>,
    items: VecDeque<Item>,
    /// Until when the others wait for this node. With `None` they wait until it has ended.
    awaited_until: Option<Instant>,
}

impl Merge {
    /// Adds a feed. A feed that never ends needs `awaited_until`.
    pub fn add(&mut self, blocks: mpsc::Receiver<Vec<Item>>, awaited_until: Option<Instant>) {
        self.feeds.push(Feed {
            blocks,
            items: VecDeque::new(),
            awaited_until,
        });
    }

    /// The next items, or `None` when all feeds have ended. This is cancel-safe.
    pub async fn next(&mut self) -> Option<Vec<Item>> {
        self.fill().await;
        let mut merged = Vec::new();
        // Notes have no time and go first.
        let time = |feed: &&mut Feed| {
            if let Some(Item::Log(line)) = feed.items.front() {
                Some(line.at)
            } else {
                None
            }
        };
        while let Some(oldest) = self
            .feeds
            .iter_mut()
            .filter(|feed| !feed.items.is_empty())
            .min_by_key(time)
        {
            merged.extend(oldest.items.pop_front());
            if oldest.items.is_empty() {
                oldest.awaited_until = oldest.awaited_until.map(|until| until.max(Instant::now() + NEXT_BLOCK));
                break;
            }
        }
        (!merged.is_empty()).then_some(merged)
    }

    /// Waits until each feed that is waited for has items, and at least one has. Feeds that have ended are removed.
    async fn fill(&mut self) {
        for feed in self.feeds.iter_mut().filter(|feed| feed.items.is_empty()) {
            let block = match feed.awaited_until {
                None => feed.blocks.recv().await,
                Some(until) if until > Instant::now() => timeout_at(until, feed.blocks.recv()).await.ok().flatten(),
                Some(_) => None,
            };
            feed.items = block.unwrap_or_default().into();
        }
        poll_fn(|context| {
            self.feeds.retain_mut(|feed| {
                while feed.items.is_empty()
                    && let Poll::Ready(block) = feed.blocks.poll_recv(context)
                {
                    let Some(block) = block else { return false };
                    feed.items = block.into();
                }
                true
            });
            let is_ready = self.feeds.is_empty() || self.feeds.iter().any(|feed| !feed.items.is_empty());
            if is_ready { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }
}

#[cfg(test)]
mod tests {
    use pando_protocol::ids::Incarnation;
    use pando_protocol::message::LogLine;

    use super::*;

    fn merge_of(feeds: Vec<mpsc::Receiver<Vec<Item>>>, awaited_until: Option<Instant>) -> Merge {
        let mut merge = Merge::default();
        feeds.into_iter().for_each(|feed| merge.add(feed, awaited_until));
        merge
    }

    fn lines(times: &[u64]) -> Vec<Item> {
        let line = |at: &u64| LogLine {
            node: "n1".parse().unwrap(),
            incarnation: Incarnation(1),
            at: Duration::from_secs(*at),
            is_stderr: false,
            line: String::new(),
            path: None,
            continues: false,
            position: None,
        };
        times.iter().map(line).map(Item::Log).collect()
    }

    #[tokio::test]
    async fn lines_come_in_order_of_time_across_blocks_and_nodes() {
        let feed = |blocks: &'static [&[u64]]| {
            let (sender, feed) = mpsc::channel(1);
            tokio::spawn(async move {
                for block in blocks {
                    sender.send(lines(block)).await.unwrap();
                }
            });
            feed
        };
        let mut merge = merge_of(
            vec![feed(&[&[1, 2], &[3], &[7]]), feed(&[]), feed(&[&[4, 5], &[6, 8]])],
            None,
        );
        let mut all = Vec::new();
        while let Some(items) = merge.next().await {
            all.extend(items);
        }
        assert_eq!(all, lines(&[1, 2, 3, 4, 5, 6, 7, 8]));
    }

    #[tokio::test]
    async fn a_node_without_output_does_not_delay_the_followed_log_lines_of_other_nodes() {
        let (_quiet, first) = mpsc::channel(1);
        let (writing, second) = mpsc::channel(1);
        let mut merge = merge_of(vec![first, second], Some(Instant::now()));
        writing.send(lines(&[1])).await.unwrap();
        assert_eq!(merge.next().await, Some(lines(&[1])));
    }
}
