//! A sink that keeps its spans, and a tree to trace, for tests.

use std::sync::{Arc, Mutex};

use pando_protocol::message::Change;
use pando_protocol::spec::{
    AutoShutdown, Backoff, ChildSpec, Command as Program, Intensity, ProcessSpec, Restart, Strategy, SupervisorSpec,
    TreeSpec, Work,
};

use super::{Span, SpanSink, Traces};

#[derive(Debug, Clone, Default)]
pub struct Kept(pub Arc<Mutex<Vec<Span>>>);

impl SpanSink for Kept {
    fn take(&self, span: Span) {
        self.0.lock().unwrap().push(span);
    }

    fn close(&self) {}
}

impl Kept {
    pub fn traces(&self, share: f64) -> Traces {
        Traces::into_sink(Box::new(self.clone()), share)
    }

    pub fn taken(&self) -> Vec<Span> {
        std::mem::take(&mut self.0.lock().unwrap())
    }
}

pub fn tree(children: &[&str], argument: &str) -> Change {
    let program = |id: &str| Program { program: id.into(), args: vec![argument.into()] };
    let child = |id: &&str| ChildSpec {
        id: id.parse().unwrap(),
        restart: Restart::Permanent,
        backoff: Backoff::default(),
        significant: false,
        work: Work::Process(Arc::new(ProcessSpec::new(program(id)))),
    };
    let root = SupervisorSpec {
        strategy: Strategy::OneForOne,
        intensity: Intensity::default(),
        auto_shutdown: AutoShutdown::Never,
        colocate: false,
        children: children.iter().map(child).collect(),
    };
    Change::Apply(TreeSpec::new("t".parse().unwrap(), root))
}

pub fn names(spans: &[Span]) -> Vec<(&str, u128)> {
    let ms = |span: &Span| span.end.duration_since(span.start).unwrap().as_millis();
    spans.iter().map(|span| (span.name.as_str(), ms(span))).collect()
}
