//! Sends log lines to a client or to another node, in a form that its version understands.

use std::time::Duration;

use pando_node_host::peer::PeerItem;
use pando_node_host::transport::IncomingStream;
use pando_protocol::ids::Incarnation;
use pando_protocol::logs::{CONTINUES_MARK, LogRequest};
use pando_protocol::message::{Item, LogLine};
use pando_protocol::rejection::Rejection;

use super::collector::LogCollector;
use crate::handlers::local::LocalChildren;
use crate::routing::items::{ItemSink, StreamStop};

/// Sends the lines of all nodes to a client, and then an error if some are missing.
pub(super) async fn send_collected(
    mut collector: LogCollector,
    is_older: bool,
    sink: &ItemSink,
) -> Result<(), StreamStop> {
    while let Some(mut items) = collector.next().await {
        if is_older {
            let for_older = |item| match item {
                Item::Log(line) => Some(Item::Log(marked(line))),
                Item::LogStart { .. } => None,
                other => Some(other),
            };
            items = items.into_iter().filter_map(for_older).collect();
        }
        sink.send(items).await?;
        tokio::task::yield_now().await;
    }
    if let Some(node) = collector.incomplete_node().await {
        let why = "did not send all of its lines, so the log is incomplete: try again".into();
        return Err(Rejection::WrongNodeState { node, why }.into());
    }
    Ok(())
}

/// Sends lines to another node.
pub struct LogSender {
    stream: IncomingStream,
    /// The receiver sent no options, so it knows neither positions nor parts of lines.
    is_older: bool,
    is_finished: bool,
}

impl LogSender {
    pub fn new(stream: IncomingStream, is_older: bool) -> Self {
        Self {
            stream,
            is_older,
            is_finished: false,
        }
    }

    /// Sends the lines of this node.
    pub async fn serve_node(mut self, request: LogRequest, children: LocalChildren) {
        let gone = self.stream.writer.stopped();
        let sent = tokio::select! {
            biased;
            () = gone => return,
            sent = self.send_own(request, children) => sent,
        };
        if let Err(error) = sent {
            _ = self.stream.writer.send(&PeerItem::Failed(error.to_string())).await;
        }
        self.is_finished = true;
    }

    async fn send_own(&mut self, request: LogRequest, children: LocalChildren) -> anyhow::Result<()> {
        let mut lines = children.lines(request).await?;
        let mut incarnation = Incarnation(0);
        let mut at = Duration::ZERO;
        // An older node knows no remarks, so it gets them as lines of standard error.
        let mut for_older = |item| match item {
            PeerItem::Line(line) => {
                incarnation = line.incarnation;
                at = line.at;
                Some(marked(line))
            }
            PeerItem::Missing(text) | PeerItem::Note(text) | PeerItem::Failed(text) => {
                let node = children.node().clone();
                let line = format!("pando: {text}");
                Some(LogLine {
                    node,
                    incarnation,
                    at,
                    is_stderr: true,
                    line,
                    path: None,
                    continues: false,
                    position: None,
                })
            }
            PeerItem::Start(_) => None,
        };
        while let Some(mut items) = lines.next().await? {
            if self.is_older {
                items = items
                    .into_iter()
                    .filter_map(&mut for_older)
                    .map(PeerItem::Line)
                    .collect();
            }
            self.stream.writer.send_all(&items).await?;
        }
        Ok(())
    }
}

impl Drop for LogSender {
    /// An orderly end tells the receiver that it has all lines. That is not true if this node stops meanwhile.
    fn drop(&mut self) {
        match self.is_finished {
            true => self.stream.writer.finish(),
            false => self.stream.writer.abandon(),
        }
    }
}

/// The line for an older receiver. Its text says if it continues.
fn marked(line: LogLine) -> LogLine {
    let mark = if line.continues { CONTINUES_MARK } else { "" };
    LogLine {
        line: line.line + mark,
        continues: false,
        position: None,
        ..line
    }
}
