//! Finds the cause of syntax errors that come from pasting or saving.
//! Such causes are invisible characters, typographic quotes and code fences. The parser's own errors would describe
//! only the symptoms.

use super::invisible::{describe, is_invisible};
use super::mistake::RawMistake;

/// The number of syntax errors whose lines are searched for pasted characters. It limits the work, because each of
/// these lines may be as long as the file.
const EXAMINED: usize = 10;

/// Improves the parser's syntax errors. If the line of an error has an invisible character or a typographic quote, the
/// error is replaced with one that points to that character.
pub(super) fn explain(text: &str, mut findings: Vec<RawMistake>) -> Vec<RawMistake> {
    if let Some(at) = text.find('\r')
        && !text.trim_end().contains('\n')
    {
        let what = "the lines end with a carriage return (CR) alone: save the file with LF or CRLF line ends";
        return vec![RawMistake::new(at..at + 1, what)];
    }
    if text.starts_with("```") {
        return vec![RawMistake::new(
            0..3,
            "this is a Markdown code fence: remove the lines that begin with ```",
        )];
    }
    for finding in findings.iter_mut().take(EXAMINED) {
        let start = text[..text.floor_char_boundary(finding.span.start)]
            .rfind('\n')
            .map_or(0, |end| end + 1);
        let Some((at, c)) = first_pasted_character(&text[start..]) else {
            continue;
        };
        let what = if is_invisible(c) {
            format!("found {}: delete it, or replace it with a plain space", describe(c))
        } else {
            format!("found the typographic quote {c}: replace it with a straight quote (\")")
        };
        *finding = RawMistake::new(start + at..start + at + c.len_utf8(), what);
    }
    findings
}

/// Finds the first invisible character or typographic quote in the first line of `text`, outside strings and comments.
fn first_pasted_character(text: &str) -> Option<(usize, char)> {
    let mut quote = None;
    let mut characters = text.char_indices();
    while let Some((at, c)) = characters.next() {
        match (quote, c) {
            (_, '\n') | (None, '#') => break,
            (None, '"' | '\'') => quote = Some(c),
            (None, _) if is_invisible(c) || "“”„‘’«»".contains(c) => return Some((at, c)),
            (Some('"'), '\\') => _ = characters.next(),
            _ => quote = quote.filter(|open| *open != c),
        }
    }
    None
}
