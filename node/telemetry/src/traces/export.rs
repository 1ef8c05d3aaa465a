//! Exports spans as OTLP over HTTP. The exporter and the queue of the OpenTelemetry SDK run on a thread of their own.

use std::borrow::Cow;
use std::sync::Mutex;
use std::time::Duration;

use opentelemetry::trace::{self as otel, SpanContext, Status, TraceFlags, TraceState};
use opentelemetry::{InstrumentationScope, KeyValue};
use opentelemetry_otlp::WithHttpConfig;
use opentelemetry_otlp::{Protocol, SpanExporter, WithExportConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{
    BatchConfigBuilder, BatchSpanProcessor, SpanData, SpanEvents, SpanLinks, SpanProcessor,
};
use pando_client::web;
use pando_protocol::ids::NodeName;
use tokio::time::Instant;

use super::{Mark, Span, SpanKind, SpanSink, Value};

/// Spans that may wait for the collector; the next ones are dropped.
const WAITING: usize = 16_384;
/// Spans of one request.
const BATCH: usize = 512;
/// A span waits this long for others at most.
const BATCH_DELAY: Duration = Duration::from_secs(1);
/// A collector has this long to answer.
const ANSWER_LIMIT: Duration = Duration::from_secs(5);
/// What waits is delivered within this when the node ends, or not at all.
const CLOSE_LIMIT: Duration = Duration::from_secs(1);
/// The shortest time between two warnings that the collector takes no spans.
const WARN_EVERY: Duration = Duration::from_secs(60);

/// The way to a collector.
#[derive(Debug)]
pub struct Exporter {
    processor: BatchSpanProcessor,
    scope: InstrumentationScope,
}

impl Exporter {
    /// The way to the collector at a URL such as `http://collector:4318`. Blocks for a moment.
    pub fn to(url: &str, cluster: &str, node: &NodeName) -> Result<Self, String> {
        let endpoint = format!("{}/v1/traces", url.trim_end_matches('/'));
        let refusal = |why: String| format!("--otlp {url:?}: {why}; expected a URL like http://127.0.0.1:4318");
        let parsed = endpoint.parse().map_err(|_| refusal("it is no URL".into()))?;
        // A wrong proxy must not keep the node from starting.
        let client = web::client_for(&parsed, ANSWER_LIMIT, &web::own_variable).or_else(|why| {
            tracing::warn!(why, "traces use no proxy");
            web::client_for(&parsed, ANSWER_LIMIT, &|_| None)
        })?;
        let exporter = SpanExporter::builder()
            .with_http()
            .with_http_client(client)
            .with_protocol(Protocol::HttpBinary)
            .with_endpoint(endpoint)
            .with_timeout(ANSWER_LIMIT)
            .build()
            .map_err(|error| refusal(error.to_string()))?;
        let batches = BatchConfigBuilder::default()
            .with_max_queue_size(WAITING)
            .with_max_export_batch_size(BATCH)
            .with_scheduled_delay(BATCH_DELAY)
            .build();
        let patient = QuietExporter {
            exporter,
            url: url.to_owned(),
            failing: Mutex::default(),
        };
        let mut processor = BatchSpanProcessor::builder(patient).with_batch_config(batches).build();
        let resource = Resource::builder_empty().with_attributes([
            KeyValue::new("service.name", "pando"),
            KeyValue::new("service.version", env!("CARGO_PKG_VERSION")),
            KeyValue::new("service.instance.id", node.to_string()),
            KeyValue::new("pando.cluster", cluster.to_owned()),
        ]);
        processor.set_resource(&resource.build());
        Ok(Self {
            processor,
            scope: InstrumentationScope::builder("pando").build(),
        })
    }
}

impl SpanSink for Exporter {
    fn take(&self, span: Span) {
        self.processor.on_end(span_data(span, self.scope.clone()));
    }

    fn close(&self) {
        if let Err(error) = self.processor.shutdown_with_timeout(CLOSE_LIMIT) {
            tracing::warn!(%error, "the last traces were not delivered");
        }
    }
}

/// An exporter that limits its warnings, because a collector may be down for days.
#[derive(Debug)]
struct QuietExporter {
    exporter: SpanExporter,
    url: String,
    failing: Mutex<Failing>,
}

#[derive(Debug, Default)]
struct Failing {
    last_warning: Option<Instant>,
    lost: usize,
}

impl opentelemetry_sdk::trace::SpanExporter for QuietExporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let count = batch.len();
        let exported = self.exporter.export(batch).await;
        // Held by one thread, which does not panic with it.
        let mut failing = self.failing.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        match exported {
            Ok(()) if failing.last_warning.take().is_some() => {
                tracing::info!(collector = self.url, "the collector takes traces again");
            }
            Ok(()) => {}
            Err(error) => {
                failing.lost += count;
                if failing
                    .last_warning
                    .is_none_or(|last_warning| last_warning.elapsed() >= WARN_EVERY)
                {
                    let spans = std::mem::take(&mut failing.lost);
                    tracing::warn!(
                        collector = self.url, spans, %error,
                        "the collector takes no traces, so they are lost: check that it runs and accepts OTLP over \
                         HTTP at this address; nothing else is affected"
                    );
                    failing.last_warning = Some(Instant::now());
                }
            }
        }
        Ok(())
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.exporter.shutdown_with_timeout(timeout)
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.exporter.set_resource(resource);
    }
}

fn span_data(span: Span, scope: InstrumentationScope) -> SpanData {
    let Span {
        context,
        parent,
        kind,
        name,
        start,
        end,
        attributes,
        marks,
        error,
    } = span;
    let trace = otel::TraceId::from(context.trace.0);
    let id = otel::SpanId::from(context.span.0);
    let mut events = SpanEvents::default();
    events.events = marks.into_iter().map(event).collect();
    SpanData {
        span_context: SpanContext::new(trace, id, TraceFlags::SAMPLED, false, TraceState::default()),
        parent_span_id: parent.map_or(otel::SpanId::INVALID, |parent| otel::SpanId::from(parent.0)),
        parent_span_is_remote: parent.is_some(),
        span_kind: match kind {
            SpanKind::Internal => otel::SpanKind::Internal,
            SpanKind::Producer => otel::SpanKind::Producer,
            SpanKind::Consumer => otel::SpanKind::Consumer,
        },
        name: Cow::Owned(name),
        start_time: start,
        end_time: end,
        attributes: attributes
            .into_iter()
            .map(|(name, value)| attribute(name, value))
            .collect(),
        dropped_attributes_count: 0,
        events,
        links: SpanLinks::default(),
        status: error.map_or(Status::Unset, Status::error),
        instrumentation_scope: scope,
    }
}

fn event(Mark { at, name, text }: Mark) -> otel::Event {
    let attributes = if text.is_empty() {
        Vec::new()
    } else {
        vec![KeyValue::new("pando.text", text)]
    };
    otel::Event::new(name, at, attributes, 0)
}

fn attribute(name: &'static str, value: Value) -> KeyValue {
    match value {
        Value::Text(text) => KeyValue::new(name, text),
        Value::Number(number) => KeyValue::new(name, number),
    }
}
