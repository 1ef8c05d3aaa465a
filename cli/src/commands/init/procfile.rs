//! Reads the Procfile of the current folder.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use pando_protocol::input::{NOT_A_LINE, decode_text};

use super::name::as_name;

const NAMES: [&str; 4] = ["Procfile", "procfile", "PROCFILE", "Procfile.txt"];
/// A real Procfile has a few lines. A larger file is refused.
const MAX_BYTES: u64 = 64 << 10;

/// One process of a Procfile.
#[derive(Debug, PartialEq, Eq)]
pub struct Line {
    /// Its name, in the form of a child's id.
    pub id: String,
    /// Its command line, for a shell.
    pub command: String,
}

/// Returns at least one line.
pub fn read() -> Result<Vec<Line>> {
    let Some(name) = NAMES.into_iter().find(|name| Path::new(name).is_file()) else {
        let example = if Path::new("package.json").exists() {
            "--port 8080 -- npm start"
        } else if Path::new("Dockerfile").exists() {
            "--port 8080:80 --image NAME:TAG"
        } else {
            "--port 8080 -- python3 app.py"
        };
        bail!(
            "there is no command, and this folder has no Procfile: name your program, as in `pando init {example}`; \
             `pando init --help` has more examples"
        );
    };
    let mut bytes = Vec::new();
    File::open(name)
        .and_then(|file| file.take(MAX_BYTES + 1).read_to_end(&mut bytes))
        .with_context(|| format!("cannot read {name}"))?;
    parse(&bytes).context(name)
}

/// Reads the content of a Procfile.
pub fn parse(bytes: &[u8]) -> Result<Vec<Line>> {
    ensure!(
        bytes.len() as u64 <= MAX_BYTES,
        "it is larger than 64 KiB: move long commands into scripts"
    );
    let text = decode_text(bytes)?;
    let mut lines = Vec::new();
    let mut ids = BTreeSet::new();
    for (number, line) in (1..).zip(text.lines()) {
        let line = line.trim();
        ensure!(!line.contains(['\0', '\r']), "line {number} {NOT_A_LINE}");
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let line = parse_line(line).with_context(|| format!("line {number}"))?;
        ensure!(
            ids.insert(line.id.clone()),
            "line {number}: an earlier line has the name {} too: rename one of them",
            line.id
        );
        lines.push(line);
    }
    ensure!(
        !lines.is_empty(),
        "it names no process: add a line such as `web: python3 app.py`"
    );
    Ok(lines)
}

fn parse_line(line: &str) -> Result<Line> {
    let expected = "expected a name, a colon and a command, as in `web: python3 app.py`";
    let (name, command) = line.split_once(':').context(expected)?;
    let is_in_name = |c: char| c.is_ascii_alphanumeric() || "_-.".contains(c);
    ensure!(name.trim().chars().all(is_in_name) && !command.is_empty(), expected);
    ensure!(
        !command.ends_with('\\'),
        "a command cannot go on in the next line: write it on one line"
    );
    Ok(Line {
        id: as_name(name).context(expected)?,
        command: command.trim().to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_procfile_may_have_a_byte_order_mark_crlf_comments_and_extra_blanks() {
        let plain = parse(b"web: gunicorn app:app\nmail-worker: ./mail\n").unwrap();
        assert_eq!(plain[0].command, "gunicorn app:app");
        for text in [
            "\u{feff}web: gunicorn app:app\r\n\r\nmail_worker: ./mail\r\n",
            "# the site\nWeb :\tgunicorn app:app \n  Mail-Worker:./mail",
        ] {
            assert_eq!(parse(text.as_bytes()).unwrap(), plain, "{text:?}");
        }
    }

    #[test]
    fn a_bad_procfile_is_refused_with_its_cause() {
        for (text, cause) in [
            ("web: a\r\ngunicorn app:app", "line 2: expected a name"),
            ("web:  ", "line 1: expected a name"),
            ("a_b: x\nA-b: y", "line 2: an earlier line has the name a-b"),
            ("web: a \\\n b", "one line"),
            ("# nothing", "names no process"),
            ("w\0e\0b\0", "as UTF-8"),
            ("# the site\rweb: a", "LF or CRLF"),
            (&"#".repeat(70_000), "64 KiB"),
        ] {
            let error = format!("{:#}", parse(text.as_bytes()).unwrap_err());
            assert!(error.contains(cause), "{error}");
        }
    }
}
