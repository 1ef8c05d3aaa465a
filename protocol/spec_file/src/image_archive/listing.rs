//! Reads `manifest.json` and `index.json`, and chooses the image that a node of each architecture would choose.

use std::collections::BTreeMap;

use serde_json::Value;

use super::Blob;
use pando_protocol::files::Checksum;

/// The most entries in the lists of an archive. Nodes refuse one with more.
const MAX_LISTED: usize = 1_000;

/// Looks up a file of the archive by its name.
type Find<'f> = &'f dyn Fn(&str) -> Option<Blob>;

/// An image for Linux whose files are all present.
pub(super) struct ImageParts {
    pub configuration: Blob,
    pub layers: Vec<Blob>,
    architecture: String,
    variant: String,
}

/// One image for each architecture, in the order of their names. It is `None` if there is none, or no clear choice.
pub(super) fn images(find: Find<'_>) -> Option<Vec<ImageParts>> {
    let mut all = of_docker(find)?;
    let mut further = of_index(find)?;
    further.retain(|one| all.iter().all(|known| known.architecture != one.architecture));
    all.extend(further);
    all.sort_by(|a, b| a.variant.cmp(&b.variant));
    let mut chosen: BTreeMap<String, ImageParts> = BTreeMap::new();
    for image in all {
        let Some(lowest) = chosen.get(&image.architecture) else {
            chosen.insert(image.architecture.clone(), image);
            continue;
        };
        if lowest.variant == image.variant && lowest.configuration.place() != image.configuration.place() {
            return None;
        }
    }
    if chosen.is_empty() {
        return None;
    }
    Some(chosen.into_values().collect())
}

/// The image whose manifest has this digest.
pub(super) fn of_manifest(find: Find<'_>, digest: &str) -> Option<ImageParts> {
    let manifest = by_digest(find, digest)?.json()?;
    let blob = |descriptor: &Value| by_digest(find, descriptor["digest"].as_str()?);
    parts(&manifest["config"], &manifest["layers"], blob)
}

fn of_docker(find: Find<'_>) -> Option<Vec<ImageParts>> {
    let Some(file) = find("manifest.json") else {
        return Some(Vec::new());
    };
    let listed = file.json()?;
    let listed = listed.as_array().filter(|all| all.len() <= MAX_LISTED)?;
    let image = |entry: &Value| parts(&entry["Config"], &entry["Layers"], |name| find(name.as_str()?));
    Some(listed.iter().filter_map(image).collect())
}

fn of_index(find: Find<'_>) -> Option<Vec<ImageParts>> {
    let mut indexes = Vec::from_iter(find("index.json"));
    let mut images = Vec::new();
    let mut listed = 0;
    while let Some(index) = indexes.pop() {
        let index = index.json()?;
        for entry in index["manifests"].as_array().into_iter().flatten() {
            listed += 1;
            if listed > MAX_LISTED {
                return None;
            }
            let digest = entry["digest"].as_str()?;
            let media_type = entry["mediaType"].as_str()?;
            if media_type.contains("index") || media_type.contains("list") {
                indexes.extend(by_digest(find, digest));
            } else if let Some(mut image) = of_manifest(find, digest) {
                if let Some(variant) = entry["platform"]["variant"].as_str() {
                    image.variant = variant.into();
                }
                images.push(image);
            }
        }
    }
    Some(images)
}

fn parts(configuration: &Value, layers: &Value, blob: impl Fn(&Value) -> Option<Blob>) -> Option<ImageParts> {
    let configuration = blob(configuration)?;
    let settings = configuration.json().filter(|settings| settings["os"] == "linux")?;
    Some(ImageParts {
        configuration,
        layers: layers.as_array()?.iter().map(blob).collect::<Option<_>>()?,
        architecture: settings["architecture"].as_str()?.into(),
        variant: settings["variant"].as_str().unwrap_or_default().into(),
    })
}

fn by_digest(find: Find<'_>, digest: &str) -> Option<Blob> {
    let checksum: Checksum = digest.parse().ok()?;
    find(&format!("blobs/sha256/{checksum}"))
}
