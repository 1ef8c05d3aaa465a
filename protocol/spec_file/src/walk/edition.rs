//! Checks the spec key `edition`, which changes nothing.

use super::super::document::{Element, ElementValue};
use super::super::values::SpecReader;

impl SpecReader<'_> {
    /// The number may stand in quotes, as in a `Cargo.toml`.
    pub fn edition(&mut self, element: &Element) {
        let number = match &element.value {
            ElementValue::Text(text) => text.trim().parse().ok(),
            _ => self.number(element),
        };
        let what = match number {
            Some(4) => return,
            Some(1..=3) => {
                "this edition has other defaults than Pando: remove the line, read `pando diff`, and copy each old \
                 value that you want to keep from `pando spec TREE` (see CHANGELOG.md)"
            }
            _ => "there is no such edition, and every spec has the same defaults: remove the line",
        };
        self.refuse(&element.span, what);
    }
}
