//! Parses a file of variables in the format of systemd, Docker and the dotenv libraries. References such as `$NAME` are
//! not expanded.

/// The variables of a file, in their order. An error gives the number of the invalid line. It never quotes the line,
/// because that may hold a secret.
pub(crate) fn parse(content: &[u8]) -> Result<Vec<(String, String)>, String> {
    let text = str::from_utf8(content).map_err(|_| "it is not UTF-8 text")?;
    let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n");
    let mut rest = text.trim_start();
    let mut variables = Vec::new();
    while !rest.is_empty() {
        let number = || text[..text.len() - rest.len()].matches('\n').count() + 1;
        let (variable, after) = entry(rest).map_err(|why| format!("line {} {why}", number()))?;
        variables.extend(variable);
        rest = after.trim_start();
    }
    Ok(variables)
}

type Variable = (String, String);

/// The variable at the beginning of a text, or `None` for a comment. Also returns the text after it.
fn entry(text: &str) -> Result<(Option<Variable>, &str), &'static str> {
    let (line, after_line) = text.split_once('\n').unwrap_or((text, ""));
    if line.starts_with(['#', ';']) {
        return Ok((None, after_line));
    }
    let (before, plain) = line.split_once('=').ok_or("has no =: write NAME=VALUE")?;
    let exported =
        before.strip_prefix("export").filter(|name| name.starts_with([' ', '\t']) && !name.trim().is_empty());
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
    fn files_are_read_as_people_write_them() {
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
        assert_eq!(parse(file.as_bytes()).unwrap(), expected.map(|(name, value)| (name.into(), value.into())));
    }

    #[test]
    fn a_mistake_names_its_line_and_no_value() {
        for bad in ["secret", "A B=secret", "A=\"secret", "A='secret' more", "PANDO_A=secret"] {
            let why = parse(format!("A=1\n\n{bad}\n").as_bytes()).unwrap_err();
            assert!(why.starts_with("line 3 ") && !why.contains("secret"), "{why}");
        }
    }
}
