//! Defines the ids of traces and spans, and the header `traceparent` (W3C Trace Context, version 00).

use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};

use rand::RngExt;

/// The id of a trace; never 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct TraceId(pub u128);

/// The id of a span in its trace; never 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct SpanId(pub u64);

/// A span, for those that are to be part of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TraceContext {
    /// The trace.
    pub trace: TraceId,
    /// The span.
    pub span: SpanId,
    /// Whether anybody wants the trace.
    pub sampled: bool,
}

impl TraceContext {
    /// The first span of a trace. That one is wanted with a chance of `share`, from 0 to 1.
    pub fn begin(share: f64) -> Self {
        let mut dice = rand::rng();
        // Compared with `<`: a share of 0 wants none, and one of 1 all.
        let sampled = dice.random::<f64>() < share;
        Self {
            trace: TraceId(dice.random::<u128>().max(1)),
            span: SpanId(dice.random::<u64>().max(1)),
            sampled,
        }
    }

    /// The first span of a trace whose ids follow from what it is about, so that every node gives it the same.
    pub fn of(about: impl Hash) -> Self {
        let trace = (u128::from(hash((&about, 1_u8))) << 64) | u128::from(hash((&about, 2_u8)));
        let trace = TraceId(trace.max(1));
        Self {
            trace,
            span: SpanId(hash((trace, 0_u8)).max(1)),
            sampled: true,
        }
    }

    /// Another span of the same trace.
    pub fn child(self) -> Self {
        Self {
            span: SpanId(rand::rng().random::<u64>().max(1)),
            ..self
        }
    }

    /// Another span of the same trace, whose id follows from what it is about.
    pub fn child_of(self, about: impl Hash) -> Self {
        Self {
            span: SpanId(hash((self.trace, self.span, about)).max(1)),
            ..self
        }
    }

    /// Reads a header. Versions to come begin with the same fields.
    pub fn parse(header: &str) -> Option<Self> {
        let mut fields = header.trim().split('-');
        let version = hex(fields.next()?, 2)?;
        let trace = hex(fields.next()?, 32)?;
        let span = hex(fields.next()?, 16)?;
        let flags = hex(fields.next()?, 2)?;
        let ends = fields.next().is_none() || version > 0;
        if version == 0xff || trace == 0 || span == 0 || !ends {
            return None;
        }
        let trace = TraceId(trace);
        let span = SpanId(u64::try_from(span).ok()?);
        Some(Self {
            trace,
            span,
            sampled: flags & 1 == 1,
        })
    }
}

/// The header.
impl fmt::Display for TraceContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { trace, span, sampled } = self;
        write!(f, "00-{:032x}-{:016x}-{:02x}", trace.0, span.0, u8::from(*sampled))
    }
}

/// Parses a field of exactly `digits` lowercase hexadecimal digits.
fn hex(field: &str, digits: usize) -> Option<u128> {
    let is_digit = |byte: u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte);
    if field.len() != digits || !field.bytes().all(is_digit) {
        return None;
    }
    u128::from_str_radix(field, 16).ok()
}

/// The same in every process of one build.
fn hash(about: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    about.hash(&mut hasher);
    hasher.finish()
}
