//! Writes a spec as TOML or JSON that parses back to the same spec.
//! Also lists the values that differ between two specs.

mod members;
mod policies;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use serde::Serialize;
use serde_json::{Map, Value};

use self::members::{Keys, keys_of_all};
use super::invisible::is_invisible;
use pando_protocol::ids::Path;
use pando_protocol::spec::TreeSpec;

/// A key whose value differs between two specs. The values are written as in TOML.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ChangedValue {
    /// The key, such as `command`, `env.HOME` or `files.app.py`.
    pub key: String,
    /// The old value. It is `None` if the key had its default.
    pub old: Option<String>,
    /// The new value. It is `None` if the key gets its default.
    pub new: Option<String>,
}

/// The spec as TOML. Keys that have their default are left out.
pub fn to_toml(spec: &TreeSpec) -> String {
    let mut text = String::new();
    for (path, keys) in keys_of_all(spec) {
        if path.depth() > 1 {
            _ = writeln!(text, "\n[[{}]]", vec!["children"; path.depth() - 1].join("."));
        }
        for (key, value) in keys {
            _ = match &value {
                Value::Array(items) if key == "files" && items.len() > 1 => {
                    let lines: String = items.iter().map(|item| format!("  {},\n", inline(item))).collect();
                    writeln!(text, "{key} = [\n{lines}]")
                }
                _ => writeln!(text, "{key} = {}", inline(&value)),
            };
        }
    }
    text
}

/// The spec as JSON, with the same keys as [`to_toml`].
pub fn to_json(spec: &TreeSpec) -> Value {
    let mut children: BTreeMap<Path, Vec<Value>> = BTreeMap::new();
    let mut root = Value::Null;
    for (path, keys) in keys_of_all(spec).into_iter().rev() {
        let mut member: Map<_, _> = keys.into_iter().map(|(key, value)| (key.to_owned(), value)).collect();
        member.extend(
            children
                .remove(&path)
                .map(|below| ("children".into(), below.into_iter().rev().collect())),
        );
        match path.parent() {
            Some(parent) => children.entry(parent).or_default().push(member.into()),
            None => root = member.into(),
        }
    }
    root
}

/// Lists the keys whose values differ, for each member that both specs have. If a secret is hidden in both specs, it
/// counts as unchanged.
pub fn changed_values(old: &TreeSpec, new: &TreeSpec) -> BTreeMap<Path, Vec<ChangedValue>> {
    let mut before: BTreeMap<Path, Keys> = keys_of_all(old).into_iter().collect();
    let mut changed = BTreeMap::new();
    for (path, keys) in keys_of_all(new) {
        let Some(known) = before.remove(&path).filter(|known| *known != keys) else {
            continue;
        };
        let [mut old, mut new] = [known, keys].map(single_values);
        let names: BTreeSet<String> = old.keys().chain(new.keys()).cloned().collect();
        let values = names.into_iter().map(|key| ChangedValue {
            old: old.remove(&key),
            new: new.remove(&key),
            key,
        });
        changed.insert(path, values.filter(|value| value.old != value.new).collect());
    }
    changed
}

/// Flattens the keys of a member into dotted keys such as `env.HOME` or `files.app.py`, each with its value as text. A
/// comparison can then name the one nested value that differs.
fn single_values(keys: Keys) -> BTreeMap<String, String> {
    let mut values = BTreeMap::new();
    for (key, value) in keys {
        match value {
            Value::Array(files) if key == "files" => {
                for mut file in files {
                    let to = file
                        .as_object_mut()
                        .and_then(|file| file.remove("to"))
                        .unwrap_or_default();
                    let name = match to.as_str() {
                        None | Some("" | ".") => key.to_owned(),
                        Some(to) => format!("{key}.{to}"),
                    };
                    values.entry(name).or_insert_with(String::new).push_str(&summary(file));
                }
            }
            image if key == "image" => _ = values.insert(key.into(), summary(image)),
            Value::Object(table) if !table.is_empty() => {
                values.extend(
                    table
                        .iter()
                        .map(|(name, value)| (format!("{key}.{name}"), inline(value))),
                );
            }
            value => _ = values.insert(key.into(), inline(&value)),
        }
    }
    values
}

/// A file or package with a short checksum.
fn summary(mut entry: Value) -> String {
    if let Some(table) = entry.as_object_mut() {
        if let Some(Value::String(digest)) = table.get_mut("digest") {
            digest.truncate("sha256:".len() + 12);
        }
        let of_pieces = table
            .remove("pieces")
            .map(|all| pando_protocol::files::Checksum::of(all.to_string().as_bytes()).to_string());
        let checksum = table
            .remove("sha256")
            .and_then(|text| text.as_str().map(String::from))
            .or(of_pieces);
        table.extend(checksum.map(|text| ("content".into(), text[..12].into())));
    }
    inline(&entry)
}

fn inline(value: &Value) -> String {
    match value {
        Value::String(text) => quoted(text),
        Value::Array(items) => format!("[{}]", Vec::from_iter(items.iter().map(inline)).join(", ")),
        Value::Object(table) if table.is_empty() => "{}".into(),
        Value::Object(table) => {
            let is_bare =
                |key: &str| !key.is_empty() && key.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c));
            let entry = |(key, value): (&String, _)| {
                format!(
                    "{} = {}",
                    if is_bare(key) { key.clone() } else { quoted(key) },
                    inline(value)
                )
            };
            format!("{{ {} }}", Vec::from_iter(table.iter().map(entry)).join(", "))
        }
        other => other.to_string(),
    }
}

/// Writes a text as a TOML string. Control characters and invisible characters are escaped, so it is safe to print.
fn quoted(text: &str) -> String {
    let mut quoted = String::from('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => quoted.extend(['\\', c]),
            '\n' => quoted.push_str("\\n"),
            '\t' => quoted.push_str("\\t"),
            _ if c.is_control() || is_invisible(c) => _ = write!(quoted, "\\U{:08X}", u32::from(c)),
            _ => quoted.push(c),
        }
    }
    quoted + "\""
}
