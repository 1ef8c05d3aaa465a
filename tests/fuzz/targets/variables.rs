//! Fuzzes files of variables, and the references to variables in a command.

use pando_protocol::spec::expand_variables;
use pando_protocol::variable_file::VariableFile;

use super::Parser;

pub const PARSERS: &[Parser] = &[
    Parser {
        name: "file",
        read: file,
        seeds: |_, _| FILES.map(Vec::from).into(),
    },
    Parser {
        name: "references",
        read: references,
        seeds: |_, _| vec![b"--to=$A:${A_1}/$$B".to_vec()],
    },
];

/// A value that no error or warning may repeat.
const SECRET: &str = "s3cr3t!";
const FILES: [&str; 4] = [
    "\u{feff}# a comment\r\n\r\nexport A=s3cr3t!\r\n  B = two words # why\n; old\nC=\nexport=a#b=c",
    "A=\"s3cr3t!\\n\\\"y\\\" \\$ \\d\"\nB='$HOME\nand more'  # why\n",
    "A=s3cr3t! \\\n-Dmode.x=${A}\nB=\"${A} \\\né\"",
    "A=1\nPANDO_B='s3cr3t!",
];

/// A process can take each variable, and the variables mean the same if they are written again.
fn file(bytes: &[u8]) -> bool {
    let check_message = |message: &String| {
        assert!(!message.contains(SECRET), "{message}");
        if let Some(rest) = message.strip_prefix("line ") {
            let line: usize = rest.split(' ').next().unwrap().parse().unwrap();
            assert!(
                (1..=bytes.split(|byte| b"\r\n".contains(byte)).count()).contains(&line),
                "{message}"
            );
        }
    };
    let Ok(file) = VariableFile::parse(bytes).inspect_err(check_message) else {
        return false;
    };
    file.warnings.iter().for_each(check_message);
    for (name, value) in file.variables {
        assert!(
            !name.is_empty() && !name.contains(['=', '\0']) && !name.starts_with("PANDO_"),
            "{name:?}"
        );
        assert!(!value.contains('\0'));
        let escaped = value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
        let again = VariableFile::parse(format!("{name}=\"{escaped}\"").as_bytes()).unwrap();
        assert_eq!(again.variables, [(name, value)]);
    }
    true
}

/// Doubled signs protect any word, a value is not searched again, and an error shows no value.
fn references(bytes: &[u8]) -> bool {
    let Ok(word) = str::from_utf8(bytes) else { return false };
    assert_eq!(expand_variables(&word.replace('$', "$$"), |_| None).unwrap(), word);
    assert_eq!(expand_variables("${A}", |_| Some(word)).unwrap(), word);
    let expanded = expand_variables(word, |name| name.starts_with('A').then_some(SECRET));
    expanded
        .inspect_err(|why| assert!(!why.contains(SECRET), "{why}"))
        .is_ok()
}
