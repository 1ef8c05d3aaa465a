//! Reads JSON values, and compares them with those that a release recorded.

use pando_protocol::ids::Path;
use pando_tests::cluster::path;
use serde_json::Value;

/// These fields depend on the moment of the question, and not only on what is stored.
const MOMENTARY: [&str; 5] = ["uptime_ms", "live", "oldest_ms", "blocked", "waiting"];

/// Checks that `now` has everything that `then` had. It may have further fields.
pub fn assert_holds(place: &str, now: &Value, then: &Value) {
    match (now, then) {
        (Value::Object(now), Value::Object(then)) => {
            for (key, then) in then {
                let is_count = key == "waiting" && then.is_number();
                if is_count || !MOMENTARY.contains(&key.as_str()) {
                    assert_holds(&format!("{place}.{key}"), &now[key], then);
                }
            }
        }
        (Value::Array(now), Value::Array(then)) => {
            assert_eq!(now.len(), then.len(), "{place}");
            for (at, (now, then)) in now.iter().zip(then).enumerate() {
                assert_holds(&format!("{place}[{at}]"), now, then);
            }
        }
        _ => assert_eq!(now, then, "{place}"),
    }
}

/// The value without these fields, at any depth.
pub fn without(value: &Value, keys: &[&str]) -> Value {
    match value {
        Value::Array(items) => items.iter().map(|item| without(item, keys)).collect(),
        Value::Object(fields) => {
            let kept = fields.iter().filter(|(key, _)| !keys.contains(&key.as_str()));
            kept.map(|(key, field)| (key.clone(), without(field, keys))).collect()
        }
        other => other.clone(),
    }
}

pub fn text_of<'r>(row: &'r Value, key: &str) -> &'r str {
    row[key].as_str().unwrap_or_else(|| panic!("{key} is no text in {row}"))
}

pub fn path_of(row: &Value, key: &str) -> Path {
    path(text_of(row, key))
}
