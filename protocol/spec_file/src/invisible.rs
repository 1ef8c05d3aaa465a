//! Recognizes characters that an editor does not show. Error messages give their code points instead of printing them.

/// Whether a character has no shape of its own: controls, unusual blanks, joiners and marks of writing direction.
pub(super) fn is_invisible(c: char) -> bool {
    let is_format = matches!(
        c,
        '\u{ad}' | '\u{61c}' | '\u{180e}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}'
    );
    !matches!(c, ' ' | '\t' | '\n') && (c.is_control() || c.is_whitespace() || is_format)
}

/// Describes an invisible character, such as `the invisible character U+00A0 (no-break space)`.
pub(super) fn describe(c: char) -> String {
    let kind = if c.is_control() { "control" } else { "invisible" };
    let name = match c {
        '\0' => " (NUL)",
        '\r' => " (carriage return)",
        '\u{c}' => " (form feed)",
        '\u{1a}' => " (Ctrl-Z)",
        '\u{1b}' => " (escape)",
        '\u{a0}' | '\u{202f}' => " (no-break space)",
        '\u{200b}' => " (zero-width space)",
        '\u{2028}' => " (line separator)",
        '\u{feff}' => " (byte order mark)",
        _ => "",
    };
    format!("the {kind} character U+{:04X}{name}", u32::from(c))
}

/// Replaces each invisible character with its escape sequence.
pub(super) fn escaped(text: &str) -> String {
    text.chars()
        .map(|c| {
            if is_invisible(c) {
                c.escape_unicode().to_string()
            } else {
                c.to_string()
            }
        })
        .collect()
}
