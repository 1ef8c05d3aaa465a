//! Fuzzes the indexes and the manifests that `pando apply` gets from a registry.

// The command line has no library.
#[path = "../../../cli/src/spec_input/manifest.rs"]
mod reader;

use std::path::Path;

use serde_json::{Value, json};

use self::reader::{digest_in, files_of, lowest_variants, platform_of};
use super::Parser;

pub const PARSERS: &[Parser] = &[
    Parser {
        name: "index",
        read: index,
        seeds: indexes,
    },
    Parser {
        name: "manifest",
        read: manifest,
        seeds: manifests,
    },
];

fn digest(byte: &str) -> String {
    format!("sha256:{}", byte.repeat(32))
}

fn indexes(_: &Path, _: &str) -> Vec<Vec<u8>> {
    let entries = [
        json!({ "digest": digest("01"), "platform": { "os": "linux", "architecture": "amd64", "variant": "v3" } }),
        json!({ "digest": digest("23"), "platform": { "os": "linux", "architecture": "amd64" } }),
        json!({ "digest": digest("ab"), "platform": { "os": "linux", "architecture": "arm64", "variant": "v8" } }),
        json!({ "digest": digest("cd"), "platform": { "os": "unknown", "architecture": "unknown" } }),
    ];
    let index = |count: usize| {
        json!({ "schemaVersion": 2, "manifests": entries[..count] })
            .to_string()
            .into()
    };
    vec![index(1), index(entries.len())]
}

fn manifests(_: &Path, _: &str) -> Vec<Vec<u8>> {
    let manifest = |layers: Value| {
        json!({ "config": { "digest": digest("01") }, "layers": layers })
            .to_string()
            .into()
    };
    vec![
        manifest(json!([])),
        manifest(json!([{ "digest": digest("ab"), "size": 7 }, { "digest": digest("AB") }])),
        manifest(json!([{ "digest": "sha256:../../outside" }])),
    ]
}

/// Each offered platform gets one of its own entries, with the lowest variant. An attestation is never chosen.
fn index(bytes: &[u8]) -> bool {
    let index: Value = serde_json::from_slice(bytes).unwrap_or_default();
    let Some(entries) = index["manifests"].as_array() else {
        return false;
    };
    let chosen = lowest_variants(entries);
    for entry in entries {
        if let Some(platform) = platform_of(&entry["platform"]) {
            assert!(chosen[&platform]["platform"]["variant"].as_str() <= entry["platform"]["variant"].as_str());
        }
    }
    for (platform, entry) in &chosen {
        assert_eq!(platform_of(&entry["platform"]).as_ref(), Some(platform));
        assert_ne!(entry["platform"]["os"], "unknown");
    }
    !chosen.is_empty() && chosen.values().all(|entry| digest_in(entry).is_ok())
}

/// No file of an image escapes the check of its digest. A digest names a file in the cache, so it has only hexadecimal
/// digits, and they are those of the manifest.
fn manifest(bytes: &[u8]) -> bool {
    let manifest: Value = serde_json::from_slice(bytes).unwrap_or_default();
    let Ok(files) = files_of(&manifest) else { return false };
    let layers = manifest["layers"].as_array().into_iter().flatten();
    for descriptor in layers.chain([&manifest["config"]]) {
        let digest = digest_in(descriptor).unwrap();
        let name = digest.to_string();
        assert!(files.contains(&digest));
        assert!(
            name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit()),
            "{name:?}"
        );
        assert!(
            descriptor["digest"]
                .as_str()
                .unwrap()
                .to_ascii_lowercase()
                .contains(&name)
        );
    }
    true
}
