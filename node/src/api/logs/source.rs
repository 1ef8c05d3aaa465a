//! Fetches the lines of one node, block by block.

use std::time::Duration;

use futures_util::FutureExt;
use pando_protocol::client::frames::FrameReader;
use pando_protocol::ids::{NodeName, Path};
use pando_protocol::message::{Channel, Item};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::local::LocalChildren;
use crate::peer::{PeerCall, PeerItem};
use crate::transport::{Lane, Peers};

/// A node has this long to take the question.
const DIAL_LIMIT: Duration = Duration::from_secs(2);
/// A node has this long for its next line, unless lines are followed.
const LINE_LIMIT: Duration = Duration::from_secs(10);
/// If a followed node goes away, it is asked again after this time.
const ASK_AGAIN: Duration = Duration::from_millis(500);
/// It is then asked for so many lines. Those that were seen before are left out.
const MISSED_LINES: u32 = 1_000;
/// Bytes of lines from another node that make a block.
const BLOCK_BYTES: usize = 64 << 10;

/// The lines of one node.
pub struct Source {
    pub name: NodeName,
    pub path: Path,
    pub tail: u32,
    pub follow: bool,
    /// Takes the lines and notes. No block is empty.
    pub blocks: mpsc::Sender<Vec<Item>>,
}

/// Lines of a node are missing.
pub struct Gap {
    pub node: NodeName,
    /// Whether the node answered at all.
    pub has_begun: bool,
}

/// How the stream from another node ended.
enum End {
    Finished,
    Unreadable(String),
    Lost,
}

impl Source {
    /// Reads the files of this node.
    pub async fn here(self, children: LocalChildren) -> Result<(), Gap> {
        let reading = async {
            let mut lines = children.lines(self.path.clone(), self.tail, self.follow).await?;
            while let Some(block) = lines.next().await? {
                _ = self.blocks.send(block.into_iter().map(Item::Log).collect()).await;
            }
            Ok::<(), std::io::Error>(())
        };
        match reading.await {
            Ok(()) => Ok(()),
            Err(error) => Err(self.unreadable(error.to_string()).await),
        }
    }

    /// Asks another node. If a followed node goes away, it is followed again when it is back.
    pub async fn there(mut self, address: String, peers: Peers) -> Result<(), Gap> {
        let (mut newest, mut is_told) = (None, false);
        loop {
            let reader = self.ask(&address, &peers).await;
            let was_reached = reader.is_some();
            let end = match reader {
                Some(reader) => self.pass_on(reader, &mut newest).await,
                None => End::Lost,
            };
            match end {
                End::Finished if !self.follow => return Ok(()),
                End::Unreadable(why) if !self.follow => return Err(self.unreadable(why).await),
                // The node may only be busy.
                End::Unreadable(why) => {
                    if !std::mem::replace(&mut is_told, true) {
                        self.unreadable(why).await;
                    }
                }
                End::Lost if !self.follow || !was_reached => {
                    if !std::mem::replace(&mut is_told, true) {
                        self.note(format!("{} does not answer: its lines are missing", self.name)).await;
                    }
                }
                End::Finished | End::Lost => is_told = false,
            }
            if !self.follow {
                return Err(Gap { node: self.name, has_begun: newest.is_some() });
            }
            self.tail = if newest.is_some() { MISSED_LINES } else { self.tail.max(MISSED_LINES) };
            sleep(ASK_AGAIN).await;
        }
    }

    async fn ask(&self, address: &str, peers: &Peers) -> Option<FrameReader> {
        let (mut writer, reader) = peers.open(Lane::Bulk, Channel::Peer, &self.name, address, DIAL_LIMIT).await.ok()?;
        writer.send(&PeerCall::Logs { path: self.path.clone(), tail: self.tail, follow: self.follow }).await.ok()?;
        writer.finish();
        Some(reader)
    }

    /// Passes on the lines that are newer than `newest`, and moves that along.
    async fn pass_on(&self, mut reader: FrameReader, newest: &mut Option<Duration>) -> End {
        let known = *newest;
        let (mut block, mut bytes) = (Vec::new(), 0);
        let end = loop {
            let at_hand = if bytes < BLOCK_BYTES { reader.next::<PeerItem>().now_or_never() } else { None };
            let item = match at_hand {
                Some(item) => item,
                None => {
                    self.send(std::mem::take(&mut block)).await;
                    bytes = 0;
                    match timeout(LINE_LIMIT, reader.next()).await {
                        Ok(item) => item,
                        Err(_) if self.follow => continue,
                        Err(_) => break End::Lost,
                    }
                }
            };
            match item {
                Ok(Some(PeerItem::Line(line))) if Some(line.at) <= known => {}
                Ok(Some(PeerItem::Line(line))) => {
                    *newest = Some(line.at).max(*newest);
                    bytes += line.line.len() + size_of::<Item>();
                    block.push(Item::Log(line));
                }
                Ok(Some(PeerItem::Failed(why))) => break End::Unreadable(why),
                Ok(None) => break End::Finished,
                Err(_) => break End::Lost,
            }
        };
        self.send(block).await;
        end
    }

    async fn unreadable(&self, why: String) -> Gap {
        self.note(format!("the log on {} cannot be read: {why}", self.name)).await;
        Gap { node: self.name.clone(), has_begun: true }
    }

    async fn note(&self, note: String) {
        self.send(vec![Item::Note(note)]).await;
    }

    async fn send(&self, block: Vec<Item>) {
        if !block.is_empty() {
            // If the client is gone, this task is about to be cancelled.
            _ = self.blocks.send(block).await;
        }
    }
}
