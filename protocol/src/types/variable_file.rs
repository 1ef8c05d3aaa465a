//! Parses a file of variables in the format of systemd, Docker and the dotenv libraries.
//! References such as `$NAME` are not expanded.

use crate::types::input::{NOT_A_LINE, decode_text};
use crate::types::spec::MAX_COMMAND_BYTES;

/// The content of a file of the spec key `env_file`. Errors and warnings never quote a line, which may hold a secret.
#[derive(Debug, Default)]
pub struct VariableFile {
    /// The names and values, in their order.
    pub variables: Vec<(String, String)>,
    /// The first line of each kind that other tools would read differently.
    pub warnings: Vec<String>,
}

impl VariableFile {
    /// Reads a file. An error gives the number of the invalid line.
    pub fn parse(content: &[u8]) -> Result<Self, String> {
        if content.len() > MAX_COMMAND_BYTES {
            return Err("it is larger than 64 KiB: split it, or let the program read it".into());
        }
        let text = decode_text(content).map_err(|error| error.to_string())?;
        if let Some(index) = text.lines().position(|line| line.trim_end().contains(['\0', '\r'])) {
            return Err(format!("line {} {NOT_A_LINE}", index + 1));
        }
        let text = text.replace("\r\n", "\n");
        let mut file = Self::default();
        let mut rest = text.trim_start();
        let mut seen = Vec::new();
        while !rest.is_empty() {
            let at_line = |what| {
                format!(
                    "line {} {what}",
                    text[..text.len() - rest.len()].matches('\n').count() + 1
                )
            };
            let (variable, after) =
                entry(rest).map_err(|why| [&[at_line(why)], &file.warnings[..]].concat().join("; "))?;
            if let Some((_, value)) = &variable
                && let Some(what) = surprise(&rest[..rest.len() - after.len()], value)
                && !seen.contains(&what)
            {
                seen.push(what);
                file.warnings.push(at_line(what));
            }
            file.variables.extend(variable);
            rest = after.trim_start();
        }
        Ok(file)
    }
}

/// What the author may not expect of the entry with this text and this value.
fn surprise(text: &str, value: &str) -> Option<&'static str> {
    let (is_continued, has_reference) = match text.split_once('=')?.1.trim_start().chars().next()? {
        '\'' => return None,
        '"' => {
            let unescaped = text.replace("\\\\", "_").replace("\\$", "_");
            (
                unescaped.trim_end().contains("\\\n"),
                unescaped.contains("${") && value.contains("${"),
            )
        }
        _ => (value.ends_with('\\'), value.contains("${")),
    };
    if is_continued {
        return Some("ends in a backslash, which stays in the value: write the value on one line, or in single quotes");
    }
    has_reference.then_some("has a ${NAME}, which is not expanded: write the value, or use single quotes")
}

type Variable = (String, String);

/// The variable at the beginning of a text, or `None` for a comment. Also returns the text after it.
fn entry(text: &str) -> Result<(Option<Variable>, &str), &'static str> {
    let (line, after_line) = text.split_once('\n').unwrap_or((text, ""));
    if line.starts_with(['#', ';']) {
        return Ok((None, after_line));
    }
    let (before, plain) = line.split_once('=').ok_or("has no =: write NAME=VALUE")?;
    let exported = before
        .strip_prefix("export")
        .filter(|name| name.starts_with([' ', '\t']) && !name.trim().is_empty());
    let name = exported.unwrap_or(before).trim();
    if name.is_empty() || !name.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c)) {
        return Err("has no valid name: use letters, digits and _");
    }
    if name.starts_with("PANDO_") {
        return Err("has a name that begins with PANDO_, which is reserved");
    }
    let value = text[before.len() + 1..].trim_start_matches([' ', '\t']);
    let (value, after) = match value.chars().next() {
        Some(quote @ ('"' | '\'')) => quoted(&value[1..], quote)?,
        _ => {
            let comment = [" #", "\t#"].iter().filter_map(|start| plain.find(start)).min();
            (plain[..comment.unwrap_or(plain.len())].trim().to_owned(), after_line)
        }
    };
    Ok((Some((name.to_owned(), value)), after))
}

/// Returns the value up to its closing quote, and the text after that line. Escapes work only in double quotes.
fn quoted(text: &str, quote: char) -> Result<(String, &str), &'static str> {
    let mut value = String::new();
    let mut chars = text.chars();
    loop {
        match chars.next().ok_or("begins a quoted value that never ends")? {
            c if c == quote => break,
            '\\' if quote == '"' => match chars.next() {
                Some('n') => value.push('\n'),
                Some(c @ ('"' | '\\' | '$' | '`')) => value.push(c),
                other => value.extend(['\\'].into_iter().chain(other)),
            },
            c => value.push(c),
        }
    }
    let (rest, after) = chars.as_str().split_once('\n').unwrap_or((chars.as_str(), ""));
    let is_over = rest.trim().is_empty() || rest.trim_start().starts_with('#');
    if is_over {
        Ok((value, after))
    } else {
        Err("goes on after its closing quote: put the whole value into the quotes")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_env_file_may_have_comments_quotes_export_prefixes_crlf_and_a_byte_order_mark() {
        let file = "\u{feff}# a comment\r\n\r\nexport A=1\r\n  B = two words # why\nC=\"x\\n\\\"y\\\" # \\d\"\n; old\n\
                    D='$HOME\nand more'  # why\nE=\nexport=a#b=c";
        let expected = [
            ("A", "1"),
            ("B", "two words"),
            ("C", "x\n\"y\" # \\d"),
            ("D", "$HOME\nand more"),
            ("E", ""),
            ("export", "a#b=c"),
        ];
        assert_eq!(
            VariableFile::parse(file.as_bytes()).unwrap().variables,
            expected.map(|(name, value)| (name.into(), value.into()))
        );
    }

    #[test]
    fn a_file_may_be_utf_16_and_other_encodings_and_line_ends_are_refused() {
        let wide = Vec::from_iter("\u{feff}A=ü\r\n".encode_utf16().flat_map(u16::to_le_bytes));
        assert_eq!(
            VariableFile::parse(&wide).unwrap().variables,
            [("A".into(), "ü".into())]
        );
        for (bytes, cause) in [
            (&b"A=1\n# gr\xf6\xdfe"[..], "line 2 is not UTF-8"),
            (b"A=1\n# old\rB=2\r", "line 2 has a NUL or a CR"),
            (b"A\0=\x001\0", "line 1 has a NUL or a CR"),
        ] {
            let why = VariableFile::parse(bytes).unwrap_err();
            assert!(why.starts_with(cause), "{why}");
        }
    }

    #[test]
    fn continued_lines_and_references_keep_their_text_and_get_one_warning_each() {
        let file = VariableFile::parse(b"A='${X}'\nB=-Xmx1g \\\n-Dmode=prod\nC=\"${A}\"\nD=${A}").unwrap();
        assert_eq!(
            Vec::from_iter(file.variables.iter().map(|(_, value)| value)),
            ["${X}", "-Xmx1g \\", "prod", "${A}", "${A}"]
        );
        assert_eq!(
            Vec::from_iter(file.warnings.iter().map(|warning| &warning[..10])),
            ["line 2 end", "line 4 has"]
        );
    }

    #[test]
    fn double_quotes_get_a_warning_for_a_continued_line_but_none_for_an_escape() {
        let file = VariableFile::parse(b"A=\"\\${X} \\\\\n\"\nB=\"-Xmx1g \\\n-Dmode=prod\"").unwrap();
        assert_eq!(file.variables[1].1, "-Xmx1g \\\n-Dmode=prod");
        assert_eq!(
            Vec::from_iter(file.warnings.iter().map(|warning| &warning[..10])),
            ["line 3 end"]
        );
    }

    #[test]
    fn a_mistake_names_its_line_and_no_value() {
        for bad in [
            "secret",
            "A B=secret",
            "A=\"secret",
            "A='secret' more",
            "PANDO_A=secret",
        ] {
            let why = VariableFile::parse(format!("A=1\n\n{bad}\n").as_bytes()).unwrap_err();
            assert!(why.starts_with("line 3 ") && !why.contains("secret"), "{why}");
        }
    }
}
