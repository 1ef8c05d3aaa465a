//! Parses the key `variables`, and the references `${var.NAME}` to them.
//!
//! Variables are substituted into strings after the file is parsed, and the result is not searched for references
//! again. A value can therefore never change the structure of the spec. If a spec has no key `variables`, nothing is
//! substituted.

use std::collections::{BTreeMap, BTreeSet};

use super::MAX_FILE;
use super::document::{Element, ElementValue, KeyValue, TextSpan, shortened};
use super::mistake::RawMistake;
use pando_protocol::spelling::nearest;

const OPENING: &str = "${var.";

/// Replaces each `${var.NAME}` in the document with its value. Returns the file offsets of the strings that had such a
/// reference.
pub(super) fn substitute(
    text: &str,
    document: &mut Element,
    given: &BTreeMap<String, String>,
) -> Result<BTreeSet<usize>, Vec<RawMistake>> {
    let start = document.span.start..document.span.start;
    let ElementValue::Table(entries) = &mut document.value else {
        return Ok(BTreeSet::new());
    };
    let mut filler = Filler {
        values: BTreeMap::new(),
        findings: Vec::new(),
        filled: BTreeSet::new(),
        bytes: 0,
    };
    let declared = entries.iter().find(|entry| entry.key == "variables");
    let place = declared.map_or(start, |entry| entry.key_span.clone());
    match declared.map(|entry| &entry.element) {
        Some(Element {
            value: ElementValue::Table(all),
            ..
        }) => {
            all.iter().for_each(|entry| filler.declare(text, entry, given));
        }
        Some(other) => filler.refuse(
            &other.span,
            "expected a table such as { version = \"1.4\", workers = 2 }".into(),
        ),
        None if given.is_empty() => return Ok(BTreeSet::new()),
        None => {}
    }
    for name in Vec::from_iter(given.keys().filter(|name| !filler.values.contains_key(*name))) {
        filler.unknown(&place, name, "--var or --var-file sets");
    }
    if filler.findings.is_empty() {
        entries
            .iter_mut()
            .filter(|entry| entry.key != "variables")
            .for_each(|entry| filler.fill(&mut entry.element));
    }
    if filler.findings.is_empty() {
        Ok(filler.filled)
    } else {
        Err(filler.findings)
    }
}

struct Filler {
    values: BTreeMap<String, String>,
    findings: Vec<RawMistake>,
    filled: BTreeSet<usize>,
    /// The bytes that references have added so far.
    bytes: u64,
}

impl Filler {
    fn declare(
        &mut self,
        text: &str,
        KeyValue { key, key_span, element }: &KeyValue,
        given: &BTreeMap<String, String>,
    ) {
        if key.is_empty() || !key.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c)) {
            self.refuse(
                key_span,
                format!(
                    "{:?} is not the name of a variable: use letters, digits, _ and -",
                    shortened(key)
                ),
            );
        }
        let is_required =
            |entry: &KeyValue| entry.key == "required" && matches!(entry.element.value, ElementValue::Boolean(true));
        let default = match &element.value {
            ElementValue::Text(value) => Some(value.clone()),
            ElementValue::Integer(_) | ElementValue::Decimal | ElementValue::Boolean(_) => {
                text.get(element.span.clone()).map(|source| source.replace('_', ""))
            }
            ElementValue::Table(entries) if entries.iter().all(is_required) => None,
            _ => {
                self.refuse(
                    &element.span,
                    "expected a text, a number, true, false, or { required = true }".into(),
                );
                Some(String::new())
            }
        };
        let value = given.get(key).cloned().or(default).unwrap_or_else(|| {
            self.refuse(
                key_span,
                format!("the variable {key} has no value: add --var {key}=VALUE, or give it a default"),
            );
            String::new()
        });
        self.values.insert(key.clone(), value);
    }

    fn fill(&mut self, element: &mut Element) {
        match &mut element.value {
            ElementValue::Text(text) if text.contains(OPENING) => {
                *text = self.filled_text(text, &element.span);
                self.filled.insert(element.span.start);
            }
            ElementValue::Array(items) => items.iter_mut().for_each(|item| self.fill(item)),
            ElementValue::Table(entries) => entries.iter_mut().for_each(|entry| self.fill(&mut entry.element)),
            _ => {}
        }
    }

    fn filled_text(&mut self, mut rest: &str, span: &TextSpan) -> String {
        let mut filled = String::new();
        while let Some((before, after)) = rest.split_once(OPENING) {
            if let Some(before) = before.strip_suffix('$') {
                filled.extend([before, OPENING]);
                rest = after;
                continue;
            }
            let Some((name, after)) = after.split_once('}') else {
                self.refuse(
                    span,
                    "a reference has no end: write ${var.NAME}, or $${var. for these characters".into(),
                );
                return filled;
            };
            let Some(value) = self.values.get(name) else {
                self.unknown(span, name, "this text uses");
                return filled;
            };
            let was_within_limit = self.bytes <= MAX_FILE;
            self.bytes += value.len() as u64;
            if self.bytes > MAX_FILE {
                let what = format!("the variables add more than {MAX_FILE} bytes to the spec: send a file instead");
                self.findings
                    .extend(was_within_limit.then(|| RawMistake::new(span.clone(), what)));
                return filled;
            }
            filled.extend([before, value]);
            rest = after;
        }
        filled + rest
    }

    fn unknown(&mut self, span: &TextSpan, name: &str, subject: &str) {
        let what = format!(
            "{subject} the variable {:?}, but the spec does not declare it under variables",
            shortened(name)
        );
        // Searching for a similar name is slow. Compare at most 200 names, and only for the first 20 mistakes.
        let known = self
            .values
            .keys()
            .map(String::as_str)
            .take(if self.findings.len() < 20 { 200 } else { 0 });
        self.findings.push(RawMistake {
            nearest: nearest(name, known),
            ..RawMistake::new(span.clone(), what)
        });
    }

    fn refuse(&mut self, span: &TextSpan, what: String) {
        self.findings.push(RawMistake::new(span.clone(), what));
    }
}
