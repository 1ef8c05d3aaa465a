//! Implements a small OpenTelemetry collector that takes OTLP over HTTP on loopback and keeps all spans.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::Router;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::post;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::common::v1::{AnyValue, KeyValue};
use prost::Message;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use pando_tests::wait::wait_until;

/// A span as it came.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Span {
    /// The node that told it.
    pub node: String,
    /// Its trace, in hex.
    pub trace: String,
    /// Its id, in hex.
    pub id: String,
    /// What it is part of, in hex; empty for the first of a trace.
    pub parent: String,
    /// Its name.
    pub name: String,
    /// From when to when, in nanoseconds since the Unix epoch.
    pub times: (u64, u64),
    /// Its attributes, as text.
    pub attributes: Vec<(String, String)>,
    /// The names of what happened meanwhile.
    pub marks: Vec<String>,
    /// What went wrong.
    pub error: Option<String>,
}

impl Span {
    /// An attribute; empty where it has none of this name.
    pub fn attribute(&self, name: &str) -> &str {
        self.attributes
            .iter()
            .find(|(of, _)| of == name)
            .map_or("", |(_, value)| value)
    }
}

/// The collector. Dropped, it is gone.
#[derive(Debug)]
pub struct Collector {
    url: String,
    spans: Arc<Mutex<Vec<Span>>>,
    serving: JoinHandle<()>,
}

impl Collector {
    /// A running one.
    ///
    /// # Panics
    /// Where it cannot listen.
    pub async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = format!("http://{}", listener.local_addr().expect("its address"));
        let spans = Arc::new(Mutex::new(Vec::new()));
        let routes = Router::new().route("/v1/traces", post(take)).with_state(spans.clone());
        let serving = tokio::spawn(async move { axum::serve(listener, routes).await.expect("it serves") });
        Self { url, spans, serving }
    }

    /// Where it listens.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// All spans that came so far.
    ///
    /// # Panics
    /// Where a request could not be read.
    pub fn spans(&self) -> Vec<Span> {
        self.spans.lock().expect("no request panicked").clone()
    }

    /// Waits until so many spans with this name came, and gives all of their trace.
    ///
    /// # Panics
    /// Where they do not come in time.
    pub async fn trace_of(&self, name: &str, limit: Duration) -> Vec<Span> {
        let has_it = |spans: &Vec<Span>| spans.iter().any(|span| span.name == name);
        let spans = wait_until(&format!("the span {name:?}"), limit, async || self.spans(), has_it).await;
        let trace = spans
            .iter()
            .find(|span| span.name == name)
            .map(|span| span.trace.clone());
        spans
            .into_iter()
            .filter(|span| Some(&span.trace) == trace.as_ref())
            .collect()
    }
}

impl Drop for Collector {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

async fn take(State(spans): State<Arc<Mutex<Vec<Span>>>>, body: Bytes) -> StatusCode {
    let request = ExportTraceServiceRequest::decode(body).expect("OTLP");
    for of_resource in request.resource_spans {
        let resource = of_resource.resource.expect("who tells it");
        let node = texts(resource.attributes)
            .into_iter()
            .find(|(name, _)| name == "service.instance.id");
        let node = node.map(|(_, node)| node).expect("the node");
        let new = of_resource
            .scope_spans
            .into_iter()
            .flat_map(|of_scope| of_scope.spans)
            .map(|span| Span {
                node: node.clone(),
                trace: hex(&span.trace_id),
                id: hex(&span.span_id),
                parent: hex(&span.parent_span_id),
                name: span.name,
                times: (span.start_time_unix_nano, span.end_time_unix_nano),
                attributes: texts(span.attributes),
                marks: span.events.into_iter().map(|event| event.name).collect(),
                error: span
                    .status
                    .filter(|status| status.code == 2)
                    .map(|status| status.message),
            });
        spans.lock().expect("no request panicked").extend(new);
    }
    StatusCode::OK
}

fn texts(attributes: Vec<KeyValue>) -> Vec<(String, String)> {
    let text = |value: Option<AnyValue>| match value.and_then(|value| value.value) {
        Some(Value::StringValue(text)) => text,
        Some(Value::IntValue(number)) => number.to_string(),
        other => panic!("an attribute is {other:?}"),
    };
    attributes
        .into_iter()
        .map(|attribute| (attribute.key, text(attribute.value)))
        .collect()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
