//! Fuzzes the exported states of keys, which `pando state set` reads.

// The command line has no library.
#[path = "../../../cli/src/commands/state/export.rs"]
mod export;

use pando_protocol::keyed::{MAX_STATE, check_key};
use serde_json::json;

use super::Parser;

pub const PARSERS: &[Parser] = &[Parser {
    name: "export",
    read: states,
    seeds: |_, _| SEEDS.map(Vec::from).into(),
}];

const SEEDS: [&str; 3] = [
    r#"[{"key":"a","bytes":1,"state":"1","state_base64":null,"messages":0,"held_by":null},{"key":"b","state":""}]"#,
    r#"{"key":"a","state":"","state_base64":"/w=="} {"key":"b","state":{"n":1.10}}"#,
    "\u{feff}\r\n{\"key\":\"only messages\",\"bytes\":null,\"state\":\"\"}",
];

/// A mailbox can take each key and state. A state that is text stays the same if it is exported again.
fn states(bytes: &[u8]) -> bool {
    let Ok(states) = export::parse(bytes) else { return false };
    for (key, state) in &states {
        assert!(check_key(key).is_ok() && state.len() <= MAX_STATE);
        if let Ok(text) = str::from_utf8(state.bytes()) {
            let again = export::parse(json!({ "key": key, "state": text }).to_string().as_bytes()).unwrap();
            assert_eq!(again[key].bytes(), state.bytes());
        }
    }
    true
}
