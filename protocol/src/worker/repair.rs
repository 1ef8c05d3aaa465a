//! Repairs invalid strings in a line of JSON from a worker.
//! Otherwise one badly encoded character would make the node refuse the worker's whole result.

/// Replaces invalid UTF-8 and lone surrogates with U+FFFD, and escapes control characters inside strings.
pub(super) fn strings(line: &[u8]) -> String {
    let line = String::from_utf8_lossy(line);
    let mut rest = &*line;
    let mut repaired = String::with_capacity(line.len());
    let mut in_string = false;
    while let Some(c) = rest.chars().next() {
        let (length, replacement) = match code_unit(rest) {
            Some(0xd800..0xdc00) if matches!(code_unit(&rest[6..]), Some(0xdc00..0xe000)) => (12, None),
            Some(0xd800..0xe000) => (6, Some(char::REPLACEMENT_CHARACTER)),
            _ if c == '\\' => (rest.ceil_char_boundary(2), None),
            _ => (c.len_utf8(), Some(c).filter(|c| in_string && *c < ' ')),
        };
        match replacement {
            Some(c) => repaired.push_str(&format!("\\u{:04x}", u32::from(c))),
            None => repaired.push_str(&rest[..length]),
        }
        in_string ^= c == '"';
        rest = &rest[length..];
    }
    repaired
}

/// The value of the `\uXXXX` with which `text` begins.
fn code_unit(text: &str) -> Option<u16> {
    u16::from_str_radix(text.strip_prefix("\\u")?.get(..4)?, 16).ok()
}
