//! Streams the output of children from every node that may have run them.
//!
//! ```text
//!   this node's files ── blocks ──┐
//!   another node ─────── blocks ──┼──► merge by time ──► client
//! ```
//!
//! A stream holds a few blocks of each node however many lines are asked for, and runs at the priority of long reads.

mod collector;
mod merge;
mod sender;
mod source;

use pando_node_host::memory::{Reserved, Share};
use pando_node_host::peer::PeerItem;
use pando_node_host::threads::Pool;
use pando_node_host::transport::IncomingStream;
use pando_protocol::ids::Path;
use pando_protocol::logs::{LogReadOptions, LogRequest};
use pando_protocol::message::{Freshness, Item, Query};
use pando_protocol::rejection::Rejection;

use self::collector::LogCollector;
use self::sender::{LogSender, send_collected};
use self::source::LogNodes;
use crate::Api;
use crate::handlers::reports;
use crate::routing::items::{ItemSink, StreamStop};
use crate::routing::read_queue::Busy;

/// A longer tail counts as a large answer.
const LONG_TAIL: u32 = 1_000;
/// The memory that a stream is taken to need for one child, for a supervisor, and if it is a large answer.
const CHILD_BYTES: u64 = 256 << 10;
const SUPERVISOR_BYTES: u64 = 1 << 20;
const LARGE_BYTES: u64 = 3 << 20;

impl Api {
    /// Streams the lines of all nodes to a client.
    pub(crate) async fn stream_logs(
        &self,
        path: Path,
        tail: u32,
        follow: bool,
        options: Option<LogReadOptions>,
        sink: &ItemSink,
    ) -> Result<(), StreamStop> {
        let mut request = LogRequest {
            path,
            tail,
            follow,
            options: options.unwrap_or_default(),
        };
        let is_known = self.resolve(&mut request)?;
        let permit = if self.is_large(&request) {
            Some(self.reads.permit_for_log().await.map_err(|busy| self.busy(busy))?)
        } else {
            None
        };
        let _reserved = self.reserve_for(&request)?;
        // A client that names a node may know of a child before this node does.
        if !is_known && request.options.node.is_none() {
            self.find_removed(&mut request, sink).await?;
        }
        let sending = send_collected(LogCollector::start(request, self.log_nodes()), sink);
        match permit {
            Some(permit) => permit.during(sending).await,
            None => sending.await,
        }
    }

    /// Streams the lines of this node to another node.
    pub(crate) async fn own_logs(
        &self,
        path: Path,
        tail: u32,
        follow: bool,
        options: Option<LogReadOptions>,
        mut stream: IncomingStream,
    ) {
        let request = LogRequest {
            path,
            tail,
            follow,
            options: options.unwrap_or_default(),
        };
        match self.reserve_for(&request) {
            Ok(_reserved) => {
                Pool::Read
                    .run(LogSender::new(stream).serve_node(request, self.children.clone()))
                    .await;
            }
            Err(busy) => {
                _ = stream.writer.send(&PeerItem::Failed(busy.to_string())).await;
                stream.writer.finish();
            }
        }
    }

    /// Narrows the request if its path is a process. Returns false if the cluster has no such path.
    fn resolve(&self, request: &mut LogRequest) -> Result<bool, Rejection> {
        if self.relays() {
            return Ok(true);
        }
        let Some(control) = self.control.as_ref() else {
            return Ok(true);
        };
        let cluster = control.cluster();
        let is_known = cluster.member(&request.path).is_some();
        if cluster.process(&request.path).is_some() {
            request.options.recursive = false;
        } else if is_known && !request.options.recursive {
            let why = "is a supervisor: name one of its children".into();
            return Err(Rejection::WrongState {
                path: request.path.clone(),
                why,
            });
        }
        Ok(is_known)
    }

    /// Asks the nodes about a path that this node does not know. It is refused unless one of them still has a line, or
    /// the leader knows it.
    async fn find_removed(&self, request: &mut LogRequest, sink: &ItemSink) -> Result<(), Rejection> {
        let path = request.path.clone();
        let Err(refusal) = Box::pin(self.read_state(Query::Tree(Some(path.clone())), Freshness::Linearizable)).await
        else {
            return self.resolve(request).map(drop);
        };
        let verb = if matches!(refusal, Rejection::NoSuchPath { .. }) {
            "is"
        } else {
            "may be"
        };
        let options = LogReadOptions {
            recursive: request.options.recursive,
            ..LogReadOptions::default()
        };
        let question = LogRequest {
            path: path.clone(),
            tail: 1,
            follow: false,
            options,
        };
        let mut collector = LogCollector::start(question, self.log_nodes());
        let mut notes = Vec::new();
        while let Some(items) = collector.next().await {
            for item in items {
                match item {
                    Item::Log(line) => {
                        request.options.recursive = line.path.is_some();
                        let note =
                            format!("{path} {verb} gone from the cluster: these lines are still on the nodes' disks");
                        _ = sink.send(vec![Item::Note(note)]).await;
                        return Ok(());
                    }
                    Item::Note(_) => notes.push(item),
                    Item::Backup(_) | Item::LogStart { .. } | Item::Event(_) | Item::Failed(_) => {}
                }
            }
        }
        _ = sink.send(notes).await;
        Err(refusal)
    }

    fn is_large(&self, request: &LogRequest) -> bool {
        let tree = Query::Tree(Some(request.path.clone()));
        request.tail > LONG_TAIL
            || self
                .control
                .as_ref()
                .is_some_and(|control| reports::is_long(&control.cluster(), &tree))
    }

    fn reserve_for(&self, request: &LogRequest) -> Result<Reserved, Rejection> {
        let small = if request.options.recursive {
            SUPERVISOR_BYTES
        } else {
            CHILD_BYTES
        };
        let reserved = self
            .memory
            .reserve(Share::Streams, if self.is_large(request) { LARGE_BYTES } else { small });
        reserved.ok_or_else(|| self.busy(Busy("its memory for logs and events is used up".into())))
    }

    fn log_nodes(&self) -> LogNodes {
        let control = if self.holds_state() { self.control.clone() } else { None };
        LogNodes {
            own: self.own.clone(),
            children: self.children.clone(),
            peers: self.peers.clone(),
            control,
        }
    }
}
