//! Defines the JSON files of an OCI image, with only the fields that Pando reads.

use std::path::{Path, PathBuf};

use pando_protocol::package::own_architecture;
use serde::Deserialize;

use super::settings::ProcessSettings;

/// A list of images, or of further indexes.
#[derive(Deserialize)]
pub(super) struct ImageIndex {
    pub manifests: Vec<Descriptor>,
}

/// The parts of one image.
#[derive(Deserialize)]
pub(super) struct ImageManifest {
    pub config: Descriptor,
    pub layers: Vec<Descriptor>,
}

/// A reference to another file of the archive.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Descriptor {
    pub media_type: String,
    digest: String,
    pub platform: Option<Platform>,
}

impl Descriptor {
    /// The path of the file in the archive.
    pub fn file(&self) -> PathBuf {
        Path::new("blobs").join(self.digest.replace(':', "/"))
    }
}

/// The machines that an image is built for.
#[derive(Deserialize)]
pub(super) struct Platform {
    pub os: String,
    pub architecture: String,
    variant: Option<String>,
}

impl Platform {
    pub fn is_own(&self) -> bool {
        self.os == "linux" && self.architecture == own_architecture()
    }

    /// Orders the variants of an architecture, such as amd64 and amd64/v3. The lowest runs on the most processors.
    pub fn level(&self) -> &str {
        self.variant.as_deref().unwrap_or_default()
    }
}

/// The settings of an image.
#[derive(Deserialize)]
pub(super) struct ImageConfiguration {
    pub config: Option<ProcessSettings>,
    pub rootfs: Option<LayerChecksums>,
}

/// The checksums of an image's layers after decompression.
#[derive(Deserialize)]
pub(super) struct LayerChecksums {
    pub diff_ids: Option<Vec<String>>,
}
