//! The JSON files of an OCI image, with only the fields that Pando reads.

use std::path::{Path, PathBuf};

use serde::Deserialize;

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
}

impl Platform {
    pub fn is_own(&self) -> bool {
        self.os == "linux" && self.architecture == own_architecture()
    }
}

/// The architecture of this machine, under the name that Go and OCI images use.
pub(super) fn own_architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "powerpc64" if cfg!(target_endian = "little") => "ppc64le",
        "powerpc64" => "ppc64",
        same => same,
    }
}

/// The settings of an image.
#[derive(Deserialize)]
pub(super) struct ImageConfiguration {
    #[serde(flatten)]
    pub platform: Platform,
    pub config: Option<ProcessSettings>,
}

/// How to start the process of an image. Docker writes `null` for a setting that is missing.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct ProcessSettings {
    pub entrypoint: Option<Vec<String>>,
    pub cmd: Option<Vec<String>>,
    pub env: Option<Vec<String>>,
    pub working_dir: Option<String>,
    pub user: Option<String>,
}
