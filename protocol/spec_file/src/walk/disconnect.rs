//! Parses the spec key `on_disconnect`, which says what a child does if its node is cut off.

use super::super::document::{Element, ElementValue};
use super::super::keys;
use super::super::values::SpecReader;
use pando_protocol::spec::OnDisconnect;

const WORDS: [(&str, OnDisconnect); 3] = [
    ("stop", OnDisconnect::Stop),
    ("keep", OnDisconnect::Keep),
    ("continue", OnDisconnect::Continue),
];
const EXPECTED: &str = "one of \"stop\", \"keep\", \"continue\", or a table such as { stop_after = \"30s\" }";
const NO_TIME: &str = "stop_after needs a time: write on_disconnect = { stop_after = \"30s\" }";

impl SpecReader<'_> {
    pub fn on_disconnect(&mut self, element: &Element) -> Option<OnDisconnect> {
        if let ElementValue::Text(word) = &element.value {
            let known = WORDS.iter().find(|(known, _)| known == word).map(|(_, choice)| *choice);
            if word == "stop_after" {
                self.refuse(&element.span, NO_TIME);
            } else if known.is_none() {
                self.unknown_word(element, word, WORDS.iter().map(|(word, _)| *word), EXPECTED);
            }
            return known;
        }
        let earlier = self.findings.len();
        let (given, _) = self.subtable(element, "on_disconnect", keys::ON_DISCONNECT, EXPECTED)?;
        if given.stop_after.is_none() && self.findings.len() == earlier {
            self.refuse(&element.span, NO_TIME);
        }
        given.stop_after.map(OnDisconnect::StopAfter)
    }
}
