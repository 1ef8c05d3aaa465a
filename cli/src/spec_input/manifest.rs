//! Reads the indexes and the manifests that a registry sends.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result};
use pando_protocol::files::Checksum;
use serde_json::Value;

/// The entry of an index for each platform. The lowest variant runs on the most processors.
pub fn lowest_variants(index: &[Value]) -> BTreeMap<String, &Value> {
    let mut entries = Vec::from_iter(index);
    entries.sort_by_key(|&entry| entry["platform"]["variant"].as_str());
    let mut lowest = BTreeMap::new();
    for entry in entries {
        if let Some(platform) = platform_of(&entry["platform"]) {
            lowest.entry(platform).or_insert(entry);
        }
    }
    lowest
}

/// It is `None` for an attestation.
pub fn platform_of(settings: &Value) -> Option<String> {
    let system = settings["os"].as_str().filter(|system| *system != "unknown")?;
    Some(format!("{system}/{}", settings["architecture"].as_str()?))
}

/// The digests of the layers and of the configuration of an image.
pub fn files_of(manifest: &Value) -> Result<BTreeSet<Checksum>> {
    let layers = manifest["layers"].as_array().into_iter().flatten();
    layers.chain([&manifest["config"]]).map(digest_in).collect()
}

/// The digest in an entry of an index or a manifest.
pub fn digest_in(descriptor: &Value) -> Result<Checksum> {
    let digest = descriptor["digest"].as_str().and_then(|text| text.parse().ok());
    digest.context("its manifest names a file without a SHA-256 digest: build the image again")
}
