//! Provides a sink that keeps its spans, for tests.

use std::sync::{Arc, Mutex};

use super::{Span, SpanSink, Traces, Value};

#[derive(Debug, Clone, Default)]
pub struct RecordingSink(pub Arc<Mutex<Vec<Span>>>);

impl SpanSink for RecordingSink {
    fn take(&self, span: Span) {
        self.0.lock().unwrap().push(span);
    }

    fn close(&self) {}
}

impl RecordingSink {
    pub fn traces(&self, share: f64) -> Traces {
        Traces::into_sink(Box::new(self.clone()), share)
    }

    pub fn taken(&self) -> Vec<Span> {
        std::mem::take(&mut self.0.lock().unwrap())
    }
}

pub fn names(spans: &[Span]) -> Vec<(&str, u128)> {
    let ms = |span: &Span| span.end.duration_since(span.start).unwrap().as_millis();
    spans.iter().map(|span| (span.name.as_str(), ms(span))).collect()
}

pub fn text<'s>(span: &'s Span, name: &str) -> &'s str {
    match span.attributes.iter().find(|(of, _)| *of == name) {
        Some((_, Value::Text(text))) => text,
        other => panic!("{name} is {other:?} in {span:#?}"),
    }
}
