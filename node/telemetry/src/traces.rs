//! Records OpenTelemetry traces.
//! One kind follows an applied spec until its last child is ready. The other follows a message from its `send` through
//! all attempts to its end.
//!
//! ```text
//!   made in                     span
//!   sending ──────────────────► send MAILBOX          on the node that takes the message; logged as `traceparent`
//!   handling ─────────────────► process WORKER        on the worker's node, one for each attempt; passed to the worker
//!   frontends::event_traces ─┬► dead letter MAILBOX   on the leader, with all stored attempts
//!                            └► apply TREE            on the leader, from replicated events, so it survives elections
//!
//!   all spans ──► Traces ──► export: OTLP over HTTP, in builds with the feature `traces`
//! ```
//!
//! The spans of applied specs and dead letters are made in the module `event_traces` of `pando-node-frontends`.
//!
//! Nothing waits for a trace. Spans are dropped if the collector does not take them in time.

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

/// The destination of spans, if tracing is on. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Traces(Option<Arc<ActiveTraces>>);

#[derive(Debug)]
struct ActiveTraces {
    sink: Box<dyn SpanSink>,
    share: f64,
}

/// Takes spans, and never waits.
pub trait SpanSink: std::fmt::Debug + Send + Sync {
    /// Takes a span that has ended.
    fn take(&self, span: Span);

    /// Delivers what was taken, within a second. Blocks.
    fn close(&self);
}

/// Where traces are sent, and how many.
#[derive(Debug, Clone, PartialEq)]
pub struct Collector {
    /// The collector's URL for OTLP over HTTP, such as `http://collector:4318`.
    pub url: String,
    /// The share, from 0 to 1, of messages without a `traceparent` that get a trace. The default is 1. For other
    /// messages, their `traceparent` decides.
    pub share: f64,
}

impl Traces {
    /// Turns tracing off.
    pub fn off() -> Self {
        Self(None)
    }

    /// Sends spans to a collector. This call blocks for a moment.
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

    /// Takes a span that has ended, if its trace is sampled.
    pub fn end(&self, span: Span) {
        if let Some(on) = self.0.as_deref()
            && span.context.sampled
        {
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

/// An operation with a start and an end, in the model of OpenTelemetry.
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
