//! Makes valid names from the names of folders and processes.

/// Turns a text into the name of a tree or child, if it has a letter or digit for that.
pub fn as_name(text: &str) -> Option<String> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric());
    let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
    if words.is_empty() {
        return None;
    }
    let mut name = words.join("-").to_ascii_lowercase();
    name.truncate(63);
    Some(name.trim_end_matches('-').to_owned())
}
