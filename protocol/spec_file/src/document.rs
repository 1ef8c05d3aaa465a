//! Defines the document model that TOML and JSON share. Every key and value records its position in the text.

use std::ops::Range;

use super::invisible::{self, is_invisible};

/// A range of byte offsets in the text.
pub(super) type TextSpan = Range<usize>;

/// The deepest nesting of tables and arrays that is read, so that no recursion overflows the stack. The deepest valid
/// tree needs about 40 levels.
pub(super) const MAX_NESTING: usize = 64;

/// A value with its position.
#[derive(Debug)]
pub(super) struct Element {
    /// The position of the value. For a table that is not inline, this is where the table begins.
    pub span: TextSpan,
    pub value: ElementValue,
}

/// A value.
#[derive(Debug)]
pub(super) enum ElementValue {
    Text(String),
    /// An integer. A number that is too large saturates, which puts it outside every range that a spec allows.
    Integer(i128),
    /// A number with a fraction or an exponent. Its value is read from the source text.
    Decimal,
    Boolean(bool),
    /// TOML only.
    Date,
    /// JSON only.
    Null,
    Array(Vec<Element>),
    /// The entries in the order of the text. No key occurs twice.
    Table(Vec<KeyValue>),
}

/// A key with its value.
#[derive(Debug)]
pub(super) struct KeyValue {
    pub key: String,
    pub key_span: TextSpan,
    pub element: Element,
}

impl Element {
    /// Describes the value, for the words "found ..." in an error message.
    pub fn describe(&self, text: &str) -> String {
        let source = || shortened(text.get(self.span.clone()).unwrap_or_default());
        match &self.value {
            ElementValue::Text(value) => format!("text {:?}", shortened(value)),
            ElementValue::Integer(_) => format!("integer {}", source()),
            ElementValue::Decimal => format!("number {}", source()),
            ElementValue::Boolean(value) => format!("boolean {value}"),
            ElementValue::Date => format!("date {}", source()),
            ElementValue::Null => "null".into(),
            ElementValue::Array(_) => "an array".into(),
            ElementValue::Table(_) => "a table".into(),
        }
    }
}

/// Describes the token at offset `at`, or the end of the line or file there. Syntax errors put this after "found".
pub(super) fn found(text: &str, at: usize) -> String {
    let rest = text.get(at..).unwrap_or_default().trim_start_matches([' ', '\t']);
    if let Some(c) = rest.chars().next().filter(|c| is_invisible(*c)) {
        return invisible::describe(c);
    }
    if rest.trim_start().is_empty() {
        return "the end of the file".into();
    }
    if rest.starts_with('\n') {
        return "the end of the line".into();
    }
    let is_word = |c: char| c.is_alphanumeric() || matches!(c, '_' | '-' | '.');
    let length = rest.find(|c: char| !is_word(c)).unwrap_or(rest.len());
    let sign = rest.chars().next().map_or(0, char::len_utf8);
    let word = &rest[..length.max(sign)];
    format!("`{}`", shortened(word))
}

/// The first line of a text, at most forty characters of it.
pub(super) fn shortened(text: &str) -> String {
    const MOST: usize = 40;
    let line = text.lines().next().unwrap_or_default();
    let mut short: String = line.chars().take(MOST).collect();
    if short.len() < text.trim_end().len() {
        short.push('…');
    }
    short
}
