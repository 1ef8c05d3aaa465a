//! Streams what a child wrote, from every node that may have run it.
//!
//! ```text
//!   this node's files ── blocks ──┐
//!   another node ─────── blocks ──┼──► merge by time ──► client
//! ```
//!
//! A stream holds a few blocks of each node however many lines are asked for, and runs at the priority of long reads.

mod merge;
mod source;

use std::collections::BTreeMap;
use std::time::Duration;

use pando_protocol::client::frames::FrameWriter;
use pando_protocol::ids::{NodeName, Path};
use pando_protocol::rejection::Rejection;
use pando_supervision::tree::specs;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;

use self::merge::Merge;
use self::source::{Gap, Source};
use super::NodeApi;
use super::serve::fail;
use crate::local::Lines;
use crate::memory::{Reserved, Share};
use crate::peer::PeerItem;
use crate::read_queue::Busy;
use crate::threads::Pool;
use crate::transport::IncomingStream;

/// If lines are followed, the first ones wait this long for those of slower nodes.
const GATHER: Duration = Duration::from_millis(300);
/// A longer tail counts as a large answer.
const LONG_TAIL: u32 = 1_000;
/// The memory that a stream is taken to need, with a short and with a long tail.
const STREAM_BYTES: [u64; 2] = [256 << 10, 3 << 20];

impl NodeApi {
    /// Streams what a child wrote, on every node.
    pub(super) async fn stream_logs(&self, path: Path, tail: u32, follow: bool, stream: IncomingStream) {
        let prepared = async {
            let nodes = self.nodes_to_ask(&path)?;
            let turn = if tail > LONG_TAIL {
                Some(self.reads.turn(Instant::now()).await.map_err(|busy| self.busy(busy))?)
            } else {
                None
            };
            Ok((nodes, turn, self.reserve_for(tail)?))
        };
        match prepared.await {
            Ok((nodes, None, _reserved)) => self.merge_logs(nodes, path, tail, follow, stream).await,
            Ok((nodes, Some(turn), _reserved)) => turn.during(self.merge_logs(nodes, path, tail, follow, stream)).await,
            Err(refused) => fail(refused, stream).await,
        }
    }

    async fn merge_logs(
        &self,
        nodes: BTreeMap<NodeName, String>,
        path: Path,
        tail: u32,
        follow: bool,
        mut stream: IncomingStream,
    ) {
        let (mut sources, mut feeds) = (JoinSet::new(), Vec::new());
        for (name, address) in nodes {
            let (blocks, feed) = mpsc::channel(1);
            feeds.push(feed);
            let source = Source { name, path: path.clone(), tail, follow, blocks };
            match source.name == self.own {
                true => sources.spawn_on(source.here(self.children.clone()), &Pool::Read.handle()),
                false => sources.spawn_on(source.there(address, self.peers.clone()), &Pool::Read.handle()),
            };
        }
        let merge = Merge::new(feeds, follow.then(|| Instant::now() + GATHER));
        let sending = async move { send_merged(merge, &mut stream.writer).await.map(|()| stream) };
        let Some(mut stream) = Pool::Read.run(sending).await else { return };
        // Nobody expects the lines of a node that is down. Any other gap must not look like success.
        let mut gaps = sources.join_all().await.into_iter().filter_map(Result::err);
        match gaps.find(|gap| gap.has_begun || self.is_up(&gap.node)) {
            Some(Gap { node, .. }) => {
                let why = "did not send all of its lines, so the log is incomplete: try again".into();
                fail(Rejection::WrongNodeState { node, why }, stream).await;
            }
            None => stream.writer.finish(),
        }
    }

    /// Streams what a child wrote here to another node.
    pub(super) async fn own_logs(&self, path: Path, tail: u32, follow: bool, mut stream: IncomingStream) {
        let (reserved, children) = (self.reserve_for(tail), self.children.clone());
        let gone = stream.writer.stopped();
        let sending = async move {
            let sent = async {
                let _reserved = reserved?;
                send_own(children.lines(path, tail, follow).await?, &mut stream.writer).await
            };
            if let Err(error) = sent.await {
                _ = stream.writer.send(&PeerItem::Failed(error.to_string())).await;
            }
            stream.writer.finish();
        };
        tokio::select! {
            biased;
            () = gone => {}
            () = Pool::Read.run(sending) => {}
        }
    }

    fn reserve_for(&self, tail: u32) -> Result<Reserved, Rejection> {
        let reserved = self.memory.reserve(Share::Streams, STREAM_BYTES[usize::from(tail > LONG_TAIL)]);
        reserved.ok_or_else(|| self.busy(Busy("its memory for logs and events is used up".into())))
    }

    fn is_up(&self, node: &NodeName) -> bool {
        self.control.as_ref().is_some_and(|control| {
            control.published.borrow().cluster.nodes.get(node).is_some_and(|node| node.current.is_some())
        })
    }

    /// Every node that is known, down ones included: each may have run the child.
    fn nodes_to_ask(&self, path: &Path) -> Result<BTreeMap<NodeName, String>, Rejection> {
        let Some(control) = &self.control else {
            return Ok(BTreeMap::from([(self.own.clone(), String::new())]));
        };
        let cluster = control.cluster();
        if cluster.process(path).is_none() {
            return Err(match cluster.member(path) {
                None => Rejection::NoSuchPath { path: path.clone(), nearest: specs::nearest(&cluster, path) },
                Some(_) => Rejection::WrongState {
                    path: path.clone(),
                    why: "is a supervisor: name one of its children".into(),
                },
            });
        }
        Ok(cluster.nodes.iter().map(|(name, node)| (name.clone(), node.address.clone())).collect())
    }
}

/// Returns `None` if the client went away.
async fn send_merged(mut merge: Merge, writer: &mut FrameWriter) -> Option<()> {
    let gone = writer.stopped();
    let sending = async {
        while let Some(items) = merge.next().await {
            writer.send_all(&items).await.ok()?;
            tokio::task::yield_now().await;
        }
        Some(())
    };
    tokio::select! {
        biased;
        () = gone => None,
        sent = sending => sent,
    }
}

async fn send_own(mut lines: Lines, writer: &mut FrameWriter) -> anyhow::Result<()> {
    while let Some(block) = lines.next().await? {
        writer.send_all(&block.into_iter().map(PeerItem::Line).collect::<Vec<_>>()).await?;
    }
    Ok(())
}
