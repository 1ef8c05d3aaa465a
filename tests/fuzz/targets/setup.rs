//! Fuzzes the arguments of `pando setup`, and the file that it writes for a node. The arguments end up in the lines of a
//! node's settings, so they must stay plain text.

// The command line has no library.
#[path = "../../../cli/src/commands/setup/arguments.rs"]
mod arguments;

use pando_client::node_file::NodeFile;

use super::Parser;

pub const PARSERS: &[Parser] = &[
    Parser {
        name: "machine",
        read: machine,
        seeds: |_, _| MACHINES.map(Vec::from).into(),
    },
    Parser {
        name: "labels",
        read: labels,
        seeds: |_, _| LABELS.map(Vec::from).into(),
    },
    Parser {
        name: "node file",
        read: node_file,
        seeds: |_, _| {
            let blocks: String = "-----BEGIN X-----\nAAAA\n-----END X-----\n".repeat(3);
            SETTINGS.map(|settings| format!("{settings}{blocks}").into()).into()
        },
    },
];

const MACHINES: [&str; 4] = [
    " n1 = 10.0.0.1",
    "n1=a.example.com:7500",
    "n1=fd00::1",
    "n1=[fe80::1%2]:9",
];
const LABELS: [&str; 2] = ["zone=a", "n1: disk=ssd, gpu="];
const SETTINGS: [&str; 2] = [
    "# A comment.\nPANDO_NODE_SLOTS=100\n\n",
    " pando_node_labels = \"zone=a\" \r\nPANDO_NODE_HIDE='/srv/a b'\r\n",
];

/// Stands for a piece of a key. No error of the parser has these characters.
const SECRET: &str = "%secret%";

/// A later call reads the voters that an earlier one has saved, and must get the same ones.
fn machine(bytes: &[u8]) -> bool {
    let Ok(machine) = arguments::machine(&String::from_utf8_lossy(bytes)) else {
        return false;
    };
    let saved: String = format!("{}={}", machine.name, machine.address);
    assert_plain(&saved);
    assert_eq!(arguments::machine(&saved), Ok(machine));
    true
}

fn labels(bytes: &[u8]) -> bool {
    let Ok((_, labels)) = arguments::label(&String::from_utf8_lossy(bytes)) else {
        return false;
    };
    let saved: Vec<String> = labels.iter().map(ToString::to_string).collect();
    for label in &saved {
        assert_plain(label);
    }
    assert_eq!(arguments::label(&saved.join(",")), Ok((None, labels)));
    true
}

/// Each setting stays one line that sets a variable of the node. An error never quotes the text, which holds a key.
fn node_file(bytes: &[u8]) -> bool {
    let text: String = format!("{}{SECRET}", String::from_utf8_lossy(bytes));
    if let Err(error) = NodeFile::parse(&text) {
        assert!(!error.contains(SECRET), "{error}");
    }
    let Ok(file) = NodeFile::parse(&String::from_utf8_lossy(bytes)) else {
        return false;
    };
    for (name, value) in &file.settings {
        assert_plain(name);
        assert!(
            name.starts_with("PANDO_NODE_") && !value.contains('\n'),
            "{name}={value}"
        );
    }
    let again: NodeFile = NodeFile::parse(&file.to_string()).expect("a written file can be read");
    assert_eq!(again.settings.len(), file.settings.len());
    assert_eq!(
        [again.authority, again.certificate, again.key],
        [file.authority, file.certificate, file.key]
    );
    true
}

fn assert_plain(text: &str) {
    assert!(
        text.bytes()
            .all(|byte| byte.is_ascii_graphic() && !br#",'"`$\#;"#.contains(&byte)),
        "{text:?}"
    );
}
