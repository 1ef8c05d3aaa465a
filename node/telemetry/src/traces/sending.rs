//! Records the span of a sent message, and the header that links all later spans to its trace.

use std::time::SystemTime;

use pando_protocol::ids::Path;
use pando_protocol::mail::{Headers, MAX_HEADERS};
use pando_protocol::message::{Answer, Write};

use super::{Span, SpanId, SpanKind, TraceContext, Traces, Value};

/// The header of W3C Trace Context.
pub const TRACEPARENT: &str = "traceparent";

/// Messages that are on their way into the log.
#[derive(Debug, Default)]
pub struct Sending {
    spans: Vec<Span>,
}

impl Traces {
    /// Puts a header into each message of a write that is to be traced: of the trace that it came with, or of one of its own.
    pub fn send(&self, write: &mut Write) -> Sending {
        if !self.is_on() {
            return Sending::default();
        }
        let Some((to, messages)) = write.change.sending_mut() else {
            return Sending::default();
        };
        let start = SystemTime::now();
        let spans = messages.iter_mut().filter_map(|message| {
            let (context, parent) = self.enter(&mut message.headers)?;
            let mut span = begun(context, parent, to, start);
            span.attributes.extend(
                message
                    .id
                    .as_ref()
                    .map(|id| ("messaging.message.id", Value::from(id.to_string()))),
            );
            Some(span)
        });
        Sending { spans: spans.collect() }
    }

    /// The span of a message with these headers, once it stands in them, and what it is part of; `None` where it is not to be traced.
    fn enter(&self, headers: &mut Headers) -> Option<(TraceContext, Option<SpanId>)> {
        let came = headers.get(TRACEPARENT).and_then(|header| TraceContext::parse(header));
        let context = came.map_or_else(|| self.begin(), TraceContext::child);
        // An unsampled message keeps a header that it came with, and needs none otherwise.
        if !context.sampled {
            return None;
        }
        let others = headers.iter().filter(|(name, _)| *name != TRACEPARENT);
        let others: usize = others.map(|(name, value)| name.len() + value.len()).sum();
        let header = context.to_string();
        if others + TRACEPARENT.len() + header.len() > MAX_HEADERS {
            return None;
        }
        headers.insert(TRACEPARENT.into(), header);
        Some((context, came.map(|came| came.span)))
    }

    /// They were answered.
    pub fn sent(&self, sending: Sending, answer: &Answer) {
        let end = SystemTime::now();
        let error = answer.as_ref().err().map(ToString::to_string);
        for span in sending.spans {
            self.end(Span {
                end,
                error: error.clone(),
                ..span
            });
        }
    }
}

fn begun(context: TraceContext, parent: Option<SpanId>, to: &Path, start: SystemTime) -> Span {
    Span {
        context,
        parent,
        kind: SpanKind::Producer,
        name: format!("send {to}"),
        start,
        end: start,
        attributes: vec![
            ("messaging.system", Value::from("pando".to_owned())),
            ("messaging.operation.type", Value::from("send".to_owned())),
            ("messaging.destination.name", Value::from(to.to_string())),
        ],
        marks: Vec::new(),
        error: None,
    }
}
