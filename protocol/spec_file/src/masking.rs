//! Masks the values that may be secrets in the text of a spec, so that a mistake can quote its line.
//!
//! The text may have syntax errors, so this needs no parser. If it is in doubt, it masks too much.

use super::document::TextSpan;
use pando_protocol::spelling::is_one_typo_from;

const MASK: u8 = b'*';
/// The keys whose values are masked. Their names and quotes stay, because many mistakes are about those.
const SECRET_KEYS: [&str; 3] = ["env", "headers", "variables"];

/// Replaces each byte of the values in `env`, `headers` and `variables` with `*`, and so the login and the query of a
/// URL. All offsets and line breaks stay.
pub(super) fn masked(text: &str) -> String {
    let mut scanner = Scanner {
        text: text.as_bytes(),
        masked: text.into(),
        at: 0,
    };
    while scanner.at < text.len() {
        scanner.step();
    }
    scanner.mask_urls();
    String::from_utf8(scanner.masked).unwrap_or_else(|_| unreachable!("a mask begins and ends beside ASCII"))
}

struct Scanner<'t> {
    text: &'t [u8],
    masked: Vec<u8>,
    at: usize,
}

/// How far the values of a key reach.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Extent {
    /// To the end of one entry, such as `env = { … }` or `env.A = "…"`.
    Entry,
    /// The same for an entry that begins its line. Anything that follows on that line is probably a stray variable.
    Line,
    /// To the next header, as after `[children.env]`.
    Section,
}

impl Scanner<'_> {
    /// Passes one word or sign. It ignores quotes, because a missing one would otherwise hide the key.
    fn step(&mut self) {
        if (self.at == 0 || is_line_end(self.text[self.at - 1])) && self.is_at_secret_header() {
            self.at = self.find(self.at, is_line_end);
            return self.mask_values(Extent::Section);
        }
        let start = self.at;
        self.at = self.find(start, |byte| !is_in_word(byte));
        if self.at == start {
            self.at += 1;
            return;
        }
        let word = &self.text[start..self.at];
        let before = start.checked_sub(1).map(|at| self.text[at]);
        if before.is_some_and(is_quote) && self.text.get(self.at).copied() == before {
            self.at += 1;
        }
        let is_key = match self.next_sign(self.at) {
            Some(b'=' | b':' | b'{') => true,
            // A file name such as "env.sh" or ".env.local" is no key.
            Some(b'.') => !before.is_some_and(|byte| is_quote(byte) || byte == b'/') && !self.follows_lone_dot(start),
            _ => false,
        };
        if is_key && is_secret_key(word) {
            // In JSON, the quotes of the key come first.
            let before = self.text[..start].iter().rfind(|byte| !b" \t".contains(byte));
            let begins_line = before.is_none_or(|byte| is_line_end(*byte));
            self.mask_values(if begins_line { Extent::Line } else { Extent::Entry });
        }
    }

    fn mask_urls(&mut self) {
        self.at = 0;
        while let Some(length) = self.text[self.at..].windows(3).position(|signs| signs == b"://") {
            let start = self.at + length + 3;
            self.at = self.find(start, |byte| is_quote(byte) || byte.is_ascii_whitespace());
            let url = &self.text[start..self.at];
            if let Some(login) = url.iter().rposition(|byte| *byte == b'@') {
                self.mask(start..start + login);
            }
            if let Some(query) = url.iter().position(|byte| *byte == b'?') {
                self.mask(start + query + 1..self.at);
            }
        }
    }

    fn follows_lone_dot(&self, start: usize) -> bool {
        matches!(self.text[..start], [.., before, b'.'] if !is_in_word(before))
    }

    fn is_at_secret_header(&self) -> bool {
        let line = self.text[self.at..self.find(self.at, is_line_end)].trim_ascii_start();
        let header = line.split(|byte| b"]#".contains(byte)).next().unwrap_or_default();
        let is_header = header.starts_with(b"[") && !header.contains(&b',');
        is_header && header.split(|byte| !is_in_word(*byte)).any(is_secret_key)
    }

    fn mask_values(&mut self, extent: Extent) {
        let mut depth = 0_usize;
        let mut expects_name = true;
        while let Some(&byte) = self.text.get(self.at) {
            let may_end = depth == 0 && extent != Extent::Section;
            match byte {
                b',' | b'}' | b']' if may_end && extent == Extent::Entry => return,
                b'\n' | b'\r' => {
                    let next = self.next_sign(self.at + 1);
                    let begins_header = depth == 0 && next == Some(b'[');
                    if begins_header || (may_end && next != Some(b'{')) {
                        return;
                    }
                    expects_name = true;
                }
                b'{' | b'[' => (depth, expects_name) = (depth + 1, byte == b'{'),
                b'}' | b']' => depth = depth.saturating_sub(1),
                b',' => expects_name = true,
                b'=' | b':' => expects_name = false,
                b' ' | b'\t' => {}
                _ => {
                    self.pass_name_or_mask(expects_name);
                    expects_name = false;
                    continue;
                }
            }
            self.at += 1;
        }
    }

    /// Passes a text in quotes, a comment or a bare word, and masks it unless it is the name of an entry.
    fn pass_name_or_mask(&mut self, expects_name: bool) {
        let start = self.at;
        if is_quote(self.text[start]) {
            let content = self.pass_quoted();
            if !expects_name || !matches!(self.next_sign(self.at), Some(b'=' | b':')) {
                self.mask(content);
            }
            return;
        }
        let name_end = self.find(start, |byte| !is_in_word(byte) && byte != b'.');
        if expects_name && matches!(self.next_sign(name_end), Some(b'=' | b':')) {
            self.at = name_end;
            return;
        }
        let is_comment = self.text[start] == b'#';
        self.at = self.find(start, |byte| {
            is_line_end(byte) || (!is_comment && (is_quote(byte) || b",{}[]".contains(&byte)))
        });
        self.mask(start..start + self.text[start..self.at].trim_ascii_end().len());
    }

    /// Returns the place of the content. A text that is not closed ends with its line.
    fn pass_quoted(&mut self) -> TextSpan {
        let quote = self.text[self.at];
        let is_multi_line = self.text[self.at..].starts_with(&[quote; 3]);
        let quotes = &[quote; 3][..if is_multi_line { 3 } else { 1 }];
        let start = self.at + quotes.len();
        let mut end = start;
        while end < self.text.len() && (is_multi_line || !is_line_end(self.text[end])) {
            if self.text[end..].starts_with(quotes) {
                self.at = end + quotes.len();
                return start..end;
            }
            let is_escape = quote == b'"' && matches!(self.text[end..], [b'\\', b'\\' | b'"', ..]);
            end += if is_escape { 2 } else { 1 };
        }
        self.at = end;
        start..end
    }

    fn mask(&mut self, place: TextSpan) {
        for byte in self.masked[place].iter_mut().filter(|byte| !is_line_end(**byte)) {
            *byte = MASK;
        }
    }

    /// The offset of the first such byte at or after `from`, or else the end of the text.
    fn find(&self, from: usize, is_wanted: impl Fn(u8) -> bool) -> usize {
        let found = self.text[from..].iter().position(|byte| is_wanted(*byte));
        found.map_or(self.text.len(), |length| from + length)
    }

    /// The first byte at or after `from` that is no space or tab.
    fn next_sign(&self, from: usize) -> Option<u8> {
        let at = self.find(from, |byte| !b" \t".contains(&byte));
        self.text.get(at).copied()
    }
}

/// A wrong spelling counts too, because its own mistake quotes the line.
fn is_secret_key(word: &[u8]) -> bool {
    let word = String::from_utf8_lossy(word).to_ascii_lowercase();
    // The test of the length spares most words the slow comparison.
    let is_typo_of = |key: &str| word.len().abs_diff(key.len()) <= 1 && is_one_typo_from(&word, key);
    (word.starts_with("env") && !word.contains("file"))
        || word.ends_with("headers")
        || SECRET_KEYS.into_iter().any(is_typo_of)
}

fn is_in_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"_-".contains(&byte)
}

fn is_quote(byte: u8) -> bool {
    b"\"'".contains(&byte)
}

fn is_line_end(byte: u8) -> bool {
    b"\n\r".contains(&byte)
}
