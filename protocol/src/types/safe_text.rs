//! Makes text from children and messages safe to show in a terminal.
//!
//! Such text must not move the cursor, change the direction of writing or begin a line of its own. Pando stores and
//! sends it unchanged, and filters it only when it is shown.

use std::borrow::Cow;

const RESET: &str = "\x1b[0m";

/// The text as one line without colours. `⏎` stands for a line break and `�` for any other control character.
pub fn one_line(text: &str) -> Cow<'_, str> {
    line(text, false)
}

/// Makes the text safe to show as one line in a terminal, by replacing line breaks and control characters. If `colour`
/// is set, ANSI colours are kept, but they end with the line.
pub fn line(text: &str, colour: bool) -> Cow<'_, str> {
    if is_plain(text, b'\t') {
        return text.into();
    }
    let mut rest = text.trim_end_matches(['\r', '\n']);
    let mut safe = String::with_capacity(rest.len());
    let mut is_coloured = false;
    while let Some((at, found)) = rest.char_indices().find(|(_, c)| is_unsafe(*c)) {
        safe.push_str(&rest[..at]);
        rest = &rest[at..];
        if let Some(sequence) = style_sequence(rest) {
            if colour && is_readable(sequence) {
                safe.push_str(sequence);
                is_coloured = sequence != RESET;
            }
            rest = &rest[sequence.len()..];
        } else {
            safe.push_str(if matches!(found, '\r' | '\n') {
                " ⏎ "
            } else {
                "\u{fffd}"
            });
            rest = rest.strip_prefix("\r\n").unwrap_or(&rest[found.len_utf8()..]);
        }
    }
    (safe + rest + if is_coloured { RESET } else { "" }).into()
}

/// Makes text of several lines safe to show in a terminal. It filters each line with [`line()`], and keeps the line
/// breaks.
pub fn lines(text: &str, colour: bool) -> Cow<'_, str> {
    if is_plain(text, b'\n') {
        return text.into();
    }
    text.split('\n')
        .map(|each| line(each, colour))
        .collect::<Vec<_>>()
        .join("\n")
        .into()
}

/// Escapes the characters that JSON allows in a string, but at which some readers end a line. The value stays the same.
pub fn escape_line_ends(mut json: String) -> String {
    for (raw, escaped) in [('\u{85}', r"\u0085"), ('\u{2028}', r"\u2028"), ('\u{2029}', r"\u2029")] {
        if json.contains(raw) {
            json = json.replace(raw, escaped);
        }
    }
    json
}

/// Whether the text is free of characters that a terminal would obey instead of showing, apart from `allowed`.
#[inline]
fn is_plain(text: &str, allowed: u8) -> bool {
    // A quick filter: in UTF-8, every unsafe character begins with a pair of bytes that this closure accepts. It has no
    // branches, so the compiler can vectorize the scan.
    let is_suspect = |first: u8, second: u8| {
        let is_control = ((first < b' ') | (first == 0x7f)) & (first != allowed);
        is_control | (first == 0xc2) | (first == 0xd8) | ((first == 0xe2) & (second < 0x82))
    };
    let bytes = text.as_bytes();
    let Some(&last) = bytes.last() else { return true };
    let pairs = bytes.iter().zip(&bytes[1..]);
    let has_suspect = pairs.fold(is_suspect(last, 0), |found, (&first, &second)| {
        found | is_suspect(first, second)
    });
    !has_suspect || !text.contains(|c| c != char::from(allowed) && is_unsafe(c))
}

/// Whether a terminal would obey the character instead of showing it. Tabs are harmless.
#[inline]
pub fn is_unsafe(c: char) -> bool {
    match c {
        ' '..='~' | '\t' => false,
        // Unicode's line separators, and the characters that set the direction of writing.
        '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => true,
        _ => c.is_control(),
    }
}

/// Returns the ANSI escape sequence at the start of `text`, if it sets a style (`m`) or erases the line (`K`).
/// Compilers emit the latter after each colour.
fn style_sequence(text: &str) -> Option<&str> {
    let after = text
        .strip_prefix("\x1b[")?
        .trim_start_matches(|c| matches!(c, '0'..='9' | ';' | ':'));
    Some(&text[..text.len() - after.strip_prefix(['m', 'K'])?.len()])
}

/// Whether an ANSI escape sequence only sets colours and emphasis, and so is safe to keep. Other sequences can hide
/// text, make it blink or switch the font.
fn is_readable(sequence: &str) -> bool {
    let Some(codes) = sequence[2..].strip_suffix('m') else {
        return false;
    };
    let mut codes = codes.split(';');
    while let Some(code) = codes.next() {
        match code.parse::<u8>() {
            Ok(38 | 48) => match codes.next() {
                Some("5") => _ = codes.next(),
                Some("2") => _ = codes.nth(2),
                _ => return false,
            },
            Ok(0..=4 | 7 | 9 | 21..=49 | 90..=107) => {}
            _ if code.is_empty() || code.starts_with("38:") || code.starts_with("48:") => {}
            _ => return false,
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_breaks_and_control_characters_are_replaced_so_that_text_stays_on_one_line() {
        for (text, shown) in [
            ("größe\t日本 👩\u{200d}💻", "größe\t日本 👩\u{200d}💻"),
            ("a\r\nb\nc\rd\r\n", "a ⏎ b ⏎ c ⏎ d"),
            ("\x1b]0;title\x07\x1b[1A\x08\x1b[", "�]0;title��[1A��["),
            ("\u{9b}2J\u{85}\u{202e}\u{2067}\u{2028}\x7f", "�2J�����"),
            ("\x1b[31m\x1b[Kred\x1b[m", "red"),
        ] {
            assert_eq!(one_line(text), shown);
        }
    }

    #[test]
    fn the_fast_check_for_plain_text_detects_every_unsafe_character() {
        for c in ('\0'..='\u{ffff}').chain(['\u{10000}', char::MAX]) {
            for text in [format!("{c}"), format!("a{c}b")] {
                assert_eq!(is_plain(&text, b'\t'), !is_unsafe(c), "{c:?}");
                assert_eq!(is_plain(&text, b'\n'), !is_unsafe(c) || c == '\n', "{c:?}");
            }
        }
    }

    #[test]
    fn colours_end_with_their_line_and_cannot_conceal_text() {
        assert_eq!(lines("\x1b[38;5;8ma\nb\n", true), "\x1b[38;5;8ma\x1b[0m\nb\n");
        assert_eq!(line("\x1b[1;31ma\x1b[0m", true), "\x1b[1;31ma\x1b[0m");
        assert_eq!(line("\x1b[1;08ma\x1b[2K", true), "a");
    }
}
