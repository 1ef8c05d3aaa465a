//! OpenTelemetry traces: of an applied tree up to the last child that is ready, and of a message from its `send` through its attempts to
//! its end.
//!
//! ```text
//!   api ───── sending ──► send MAILBOX          the node that takes a message; its `traceparent` goes into the log with it
//!   worker ── handling ─► process WORKER        the node of the worker, one for each attempt; the worker is given that one
//!   leader ── follow ─┬─► dead letter MAILBOX   with every attempt that is kept as evidence
//!                     └─► apply TREE            from replicated events, so that it outlives leaders
//!                            all ──► [Traces] ──► export: OTLP over HTTP, in builds with the feature `traces`
//! ```
//!
//! Nothing waits for a trace: what the collector does not take in time is dropped.

mod context;
#[cfg(feature = "traces")]
mod export;
#[allow(missing_docs, clippy::disallowed_methods, reason = "only for tests")]
pub mod fixture;
mod handling;
mod sending;

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use pando_protocol::ids::NodeName;

pub use self::context::{SpanId, TraceContext, TraceId};
pub use self::handling::Handling;
pub use self::sending::{Sending, TRACEPARENT};

/// Where spans go, or nowhere. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Traces(Option<Arc<ActiveTraces>>);

#[derive(Debug)]
struct ActiveTraces {
    sink: Box<dyn SpanSink>,
    share: f64,
}

/// Takes spans, and never waits.
pub trait SpanSink: std::fmt::Debug + Send + Sync {
    /// Takes one that has ended.
    fn take(&self, span: Span);

    /// Delivers what was taken, within a second. Blocks.
    fn close(&self);
}

/// Where traces are sent, and how many.
#[derive(Debug, Clone, PartialEq)]
pub struct Collector {
    /// Where it takes OTLP over HTTP, such as `http://collector:4318`.
    pub url: String,
    /// The share, from 0 to 1, of messages without a `traceparent` that get a trace. Default 1. One that has a `traceparent` says
    /// itself whether it is traced.
    pub share: f64,
}

impl Traces {
    /// None are made.
    pub fn off() -> Self {
        Self(None)
    }

    /// Sends them to a collector. Blocks for a moment.
    ///
    /// Fails if the address is not valid, or if this build has no traces.
    pub fn to(collector: &Collector, cluster: &str, node: &NodeName) -> Result<Self, String> {
        let sink = exporter(collector, cluster, node)?;
        Ok(Self::into_sink(sink, collector.share))
    }

    /// Gives them to a sink.
    pub fn into_sink(sink: Box<dyn SpanSink>, share: f64) -> Self {
        Self(Some(Arc::new(ActiveTraces { sink, share })))
    }

    /// Whether anybody wants them.
    pub fn is_on(&self) -> bool {
        self.0.is_some()
    }

    /// Takes a span that has ended, where its trace is wanted.
    pub fn end(&self, span: Span) {
        if let Some(on) = self.0.as_deref().filter(|_| span.context.sampled) {
            on.sink.take(span);
        }
    }

    /// Delivers what was taken, within a second. Blocks.
    pub fn close(&self) {
        if let Some(on) = &self.0 {
            on.sink.close();
        }
    }

    /// Begins a trace; it is wanted for the share of them that was asked for.
    fn begin(&self) -> TraceContext {
        let share = self.0.as_ref().map_or(0.0, |on| on.share);
        TraceContext::begin(share)
    }
}

#[cfg(feature = "traces")]
fn exporter(collector: &Collector, cluster: &str, node: &NodeName) -> Result<Box<dyn SpanSink>, String> {
    export::Exporter::to(&collector.url, cluster, node).map(|exporter| Box::new(exporter) as Box<dyn SpanSink>)
}

#[cfg(not(feature = "traces"))]
fn exporter(_: &Collector, _: &str, _: &NodeName) -> Result<Box<dyn SpanSink>, String> {
    Err("this build of pando-node has no traces: leave --otlp out, or build it with --features traces".into())
}

/// Something that took a time, as OpenTelemetry tells it.
#[derive(Debug, Clone, PartialEq)]
pub struct Span {
    /// Its trace, and itself.
    pub context: TraceContext,
    /// What it is part of.
    pub parent: Option<SpanId>,
    /// Its place between those who send and those who handle.
    pub kind: SpanKind,
    /// What it is called, in few forms: paths, no ids.
    pub name: String,
    /// When it began.
    pub start: SystemTime,
    /// When it ended.
    pub end: SystemTime,
    /// What else is known.
    pub attributes: Vec<(&'static str, Value)>,
    /// What happened meanwhile.
    pub marks: Vec<Mark>,
    /// What went wrong; `None` where all went well.
    pub error: Option<String>,
}

/// The kinds of spans, as OpenTelemetry names them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SpanKind {
    /// It is between no two.
    Internal,
    /// It sends a message.
    Producer,
    /// It handles one.
    Consumer,
}

/// An attribute's value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Value {
    /// A text.
    Text(String),
    /// A number.
    Number(i64),
}

/// Something that happened in a moment of a span.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mark {
    /// When.
    pub at: SystemTime,
    /// What.
    pub name: String,
    /// In a sentence.
    pub text: String,
}

impl From<String> for Value {
    fn from(text: String) -> Self {
        Self::Text(text)
    }
}

impl From<u32> for Value {
    fn from(number: u32) -> Self {
        Self::Number(i64::from(number))
    }
}

impl From<u64> for Value {
    fn from(number: u64) -> Self {
        Self::Number(i64::try_from(number).unwrap_or(i64::MAX))
    }
}

/// Converts a replicated wall-clock time, in milliseconds since the Unix epoch.
pub fn moment(wall: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(wall)
}

#[cfg(test)]
mod tests;
