//! Fuzzes the Procfile that `pando init` reads, and the lines for a shell in it.

// The command line has no library.
#[path = "../../../cli/src/commands/init/name.rs"]
mod name;
#[allow(dead_code, reason = "`pando init` uses the rest")]
#[path = "../../../cli/src/commands/init/procfile.rs"]
mod reader;
#[allow(dead_code, reason = "`pando init` uses the rest")]
#[path = "../../../cli/src/commands/init/shell_line.rs"]
mod shell_line;

use std::collections::BTreeSet;

use pando_protocol::ids::ChildId;

use self::shell_line::ShellLine;
use super::Parser;

pub const PARSERS: &[Parser] = &[
    Parser {
        name: "file",
        read: file,
        seeds: |_, _| FILES.map(Vec::from).into(),
    },
    Parser {
        name: "command",
        read: command,
        seeds: |_, _| COMMANDS.map(Vec::from).into(),
    },
];

const FILES: [&str; 4] = [
    "web: gunicorn app:app --bind :$PORT\nrelease: ./manage.py migrate\n",
    "\u{feff}# the site\r\nWeb :\tnpm start \r\n\r\nmail_worker.1:./mail",
    "a: x\nb: é",
    "a_b: x \\\nA-b: y",
];
const COMMANDS: [&str; 4] = [
    "A=1 B=\"it's $(cat 'a b')\" C=${D:-e f} serve -w $((1 + 2)) 2>&1",
    "cd src&&A=a\\ é celery -A x worker; # a comment",
    "exec ./app `date`",
    "trap 'rm x' EXIT; (a | b) &",
];

/// Each process has a valid id of its own and a command of one line. They stay the same if they are written again.
fn file(bytes: &[u8]) -> bool {
    let Ok(lines) = reader::parse(bytes) else { return false };
    let mut ids = BTreeSet::new();
    let mut again = String::new();
    for reader::Line { id, command } in &lines {
        assert!(id.parse::<ChildId>().is_ok() && ids.insert(id), "{id:?}");
        assert!(
            !command.is_empty() && !command.contains(['\0', '\r', '\n']),
            "{command:?}"
        );
        again += &format!("{id}:{command}\n");
    }
    assert_eq!(reader::parse(again.trim_end().as_bytes()).unwrap(), lines);
    true
}

/// A line gets at most one `exec`, and is otherwise unchanged.
fn command(bytes: &[u8]) -> bool {
    let Ok(line) = str::from_utf8(bytes) else { return false };
    let Some(changed) = ShellLine::new(line).with_exec() else {
        return false;
    };
    let is_added = |(at, word): (usize, &str)| [&changed[..at], &changed[at + word.len()..]].concat() == line;
    assert!(
        changed == line || changed.match_indices("exec ").any(is_added),
        "{changed:?}"
    );
    assert_eq!(ShellLine::new(&changed).with_exec().as_ref(), Some(&changed));
    true
}
