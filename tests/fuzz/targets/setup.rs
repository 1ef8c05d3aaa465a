//! Fuzzes the arguments of `pando setup`. They end up in the lines of a node's settings, so they must stay plain text.

// The command line has no library.
#[path = "../../../cli/src/commands/setup/arguments.rs"]
mod arguments;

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
];

const MACHINES: [&str; 4] = [
    " n1 = 10.0.0.1",
    "n1=a.example.com:7500",
    "n1=fd00::1",
    "n1=[fe80::1%2]:9",
];
const LABELS: [&str; 2] = ["zone=a", "n1: disk=ssd, gpu="];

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

fn assert_plain(text: &str) {
    assert!(
        text.bytes()
            .all(|byte| byte.is_ascii_graphic() && !br#",'"`$\#;"#.contains(&byte)),
        "{text:?}"
    );
}
