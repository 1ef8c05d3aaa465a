//! Parses a boolean in flags and query strings.

/// Parses `true`, `yes`, `on`, `1` and their opposites.
pub fn switch(text: &str) -> Result<bool, String> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "t" | "yes" | "y" | "on" | "1" => Ok(true),
        "false" | "f" | "no" | "n" | "off" | "0" => Ok(false),
        _ => Err("expected true, yes, on or 1, or else false, no, off or 0".into()),
    }
}
