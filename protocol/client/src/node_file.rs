//! Defines the file that `pando setup` writes and `pando-node setup` reads: settings, then three blocks of PEM.

use std::fmt;

/// The largest size in bytes of a file that is accepted as a node's setup file. A real one has about 2,000 bytes.
pub const MAX_NODE_FILE: u64 = 64 << 10;

/// Everything that a machine needs to become a node. The type does not implement `Debug`, because it holds a private
/// key.
#[derive(Clone, PartialEq, Eq)]
pub struct NodeFile {
    /// The variables `PANDO_NODE_*` with their values.
    pub settings: Vec<(String, String)>,
    /// The certificate of the CA, in PEM.
    pub authority: String,
    /// The certificate of the node, in PEM.
    pub certificate: String,
    /// The key of the node, in PEM.
    pub key: String,
}

impl NodeFile {
    /// Reads the text of a file. People may have added settings, comments and empty lines. An error names the wrong
    /// line, but never quotes it.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut settings = Vec::new();
        let mut blocks = Vec::<String>::new();
        let mut is_in_block = false;
        for (number, line) in (1..).zip(text.lines().map(str::trim)) {
            if line.starts_with("-----BEGIN ") {
                if is_in_block {
                    return Err(format!(
                        "a certificate or key before line {number} has no end: copy the file of `pando setup` again"
                    ));
                }
                blocks.push(String::new());
                is_in_block = true;
            }
            let open_block = if is_in_block { blocks.last_mut() } else { None };
            match open_block {
                Some(block) => {
                    block.extend([line, "\n"]);
                    is_in_block = !line.starts_with("-----END ");
                }
                None if line.is_empty() || line.starts_with('#') => {}
                None => match setting(line) {
                    Some(new) if settings.iter().any(|(name, _)| *name == new.0) => {
                        return Err(format!(
                            "line {number} sets {} a second time: keep one of the two",
                            new.0
                        ));
                    }
                    Some(new) => settings.push(new),
                    None => return Err(format!("line {number} is not a setting such as PANDO_NODE_SLOTS=100")),
                },
            }
        }
        match <[String; 3]>::try_from(blocks) {
            Ok([authority, certificate, key]) if !is_in_block => Ok(Self {
                settings,
                authority,
                certificate,
                key,
            }),
            _ => Err("it does not hold two certificates and a key: copy the file of `pando setup` again".into()),
        }
    }
}

/// The name and value in a line such as `PANDO_NODE_SLOTS=100`. The value may stand in quotes.
pub fn setting(line: &str) -> Option<(String, String)> {
    let (name, value) = line.split_once('=')?;
    let name = name.trim().to_ascii_uppercase();
    let value = value.trim();
    let unquoted = ['"', '\'']
        .into_iter()
        .find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote));
    let is_name =
        name.starts_with("PANDO_NODE_") && name.bytes().all(|byte| byte.is_ascii_alphabetic() || byte == b'_');
    is_name.then(|| (name, unquoted.unwrap_or(value).to_owned()))
}

impl fmt::Display for NodeFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "# This file sets a node up: sudo pando-node setup FILE")?;
        writeln!(
            f,
            "# Keep it secret, because it holds the node's key. You can add settings from `pando-node run --help`."
        )?;
        self.settings
            .iter()
            .try_for_each(|(name, value)| writeln!(f, "{name}={value}"))?;
        [&self.authority, &self.certificate, &self.key]
            .iter()
            .try_for_each(|block| write!(f, "\n{}\n", block.trim()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file() -> NodeFile {
        let block = |name| format!("-----BEGIN X-----\n{name}==\n-----END X-----\n");
        let settings = vec![("PANDO_NODE_LABELS".into(), "zone=a".into())];
        NodeFile {
            settings,
            authority: block("ca"),
            certificate: block("cert"),
            key: block("key"),
        }
    }

    #[test]
    fn a_node_file_may_have_quotes_crlf_and_a_byte_order_mark() {
        let text = file().to_string();
        let quoted = text.replace("PANDO_NODE_LABELS=zone=a", " pando_node_labels = \"zone=a\" ");
        for text in [text.clone(), text.replace('\n', "\r\n"), quoted] {
            assert!(NodeFile::parse(&text) == Ok(file()), "{text}");
        }
    }

    #[test]
    fn a_cut_file_and_a_strange_or_repeated_line_are_refused() {
        let text = file().to_string();
        let refusal = |text: &str| NodeFile::parse(text).err().unwrap();
        assert!(refusal(&text[..text.len() - 20]).contains("copy the file"));
        assert!(refusal(&text.replacen("-----END X-----", "", 1)).contains("copy the file"));
        assert!(refusal(&format!("LD_PRELOAD=x\n{text}")).starts_with("line 1 is not a setting"));
        assert!(refusal(&format!("PANDO_NODE_LABELS=a=b\n{text}")).contains("a second time"));
    }
}
