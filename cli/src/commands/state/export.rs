//! Reads the states that `pando state ls --output json` or `pando state show --output json` has written.

use std::collections::BTreeMap;

use pando_protocol::input::decode_text;
use pando_protocol::keyed::{MAX_STATE, check_key};
use pando_protocol::mail::Payload;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;
use serde_json::{Deserializer, Value};

/// Unknown fields are refused, because a misspelled `state` must not be ignored.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with the fields \"key\" and \"state\"")]
struct Row {
    key: String,
    state: Option<Box<RawValue>>,
    state_base64: Option<String>,
    /// It is null if the key had only messages. A number is not checked, because the state may have been edited.
    #[serde(default = "some_length")]
    bytes: Value,
    #[serde(rename = "messages")]
    _messages: Option<IgnoredAny>,
    #[serde(rename = "held_by")]
    _held_by: Option<IgnoredAny>,
}

fn some_length() -> Value {
    0.into()
}

/// The state of each key. The text has arrays of objects, or objects one after the other, as `jq` prints them.
pub fn parse(text: &[u8]) -> Result<BTreeMap<String, Payload>, String> {
    let text = decode_text(text).map_err(|error| error.to_string())?;
    let text = text.as_bytes();
    let json = Deserializer::from_slice(text);
    let lists: Result<Vec<Vec<Row>>, _> = match text.trim_ascii_start().first() {
        None => return Err("it is empty".into()),
        Some(b'[') => json.into_iter().collect(),
        Some(_) => json.into_iter().map(|row| row.map(|row| vec![row])).collect(),
    };
    let lists = lists.map_err(|error| format!("expected the output of `pando state ls --output json`: {error}"))?;
    let mut states = BTreeMap::new();
    for (place, row) in (1..).zip(lists.into_iter().flatten()) {
        let state = row.state().map_err(|why| format!("entry {place}: {why}"))?;
        if state.is_some_and(|state| states.insert(row.key.clone(), state).is_some()) {
            return Err(format!("entry {place}: the key {:?} occurs twice: remove one", row.key));
        }
    }
    Ok(states)
}

impl Row {
    fn state(&self) -> Result<Option<Payload>, String> {
        check_key(&self.key)?;
        let text = match self.state.as_deref().map(RawValue::get) {
            Some(json) if json.starts_with('"') => Some(serde_json::from_str(json).map_err(|error| error.to_string())?),
            other => other.map(String::from),
        };
        let state = match (text.as_deref(), &self.state_base64) {
            (None | Some(""), Some(encoded)) => Payload::from_base64(encoded)?,
            (Some(_), Some(_)) => return Err("it has both state and state_base64: remove one".into()),
            (None, None) => return Err("it has no state: `pando state delete` deletes that of a key".into()),
            (Some(""), None) if self.bytes.is_null() => return Ok(None),
            (Some(text), None) => text.into(),
        };
        match state.len() {
            ..=MAX_STATE => Ok(Some(state)),
            bytes => Err(format!(
                "its state has {bytes} bytes, and at most {MAX_STATE} are allowed"
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_export_is_read_as_a_json_array_or_as_json_lines_even_with_a_byte_order_mark() {
        let rows = [
            r#"{"key":"a","bytes":9,"state":"1","state_base64":null,"messages":0,"held_by":null}"#,
            r#"{"key":"b","state":"","state_base64":"/w=="}"#,
            r#"{"key":"c","state":{"n":1.10}}"#,
            r#"{"key":"d","state":""}"#,
            r#"{"key":"only messages","bytes":null,"state":""}"#,
        ];
        for text in [format!("\u{feff}\r\n[{}]\r\n", rows.join(",\r\n")), rows.join("\n\n")] {
            let states = parse(text.as_bytes()).unwrap();
            assert_eq!(
                Vec::from_iter(states.values().map(Payload::bytes)),
                [&b"1"[..], b"\xff", b"{\"n\":1.10}", b""]
            );
        }
    }

    #[test]
    fn an_invalid_export_is_refused_with_the_reason() {
        for (text, why) in [
            (" ", "empty"),
            ("KEY  MESSAGES", "--output json"),
            (r#"[{"key":"a","state":"1"}"#, "EOF"),
            (r#"{"key":"a","stat":"1"}"#, "unknown field `stat`"),
            (r#"{"key":"a"}"#, "entry 1: it has no state"),
            (r#"{"key":"","state":"1"}"#, "its key is empty"),
            (r#"{"key":"a","state":"1","state_base64":"MQ=="}"#, "both"),
            (
                r#"{"key":"a","state":"1"} {"key":"a","state":"2"}"#,
                "entry 2: the key \"a\" occurs twice",
            ),
        ] {
            assert!(parse(text.as_bytes()).unwrap_err().contains(why), "{text}");
        }
    }
}
