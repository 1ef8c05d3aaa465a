//! Keeps the files of pulled images on this machine, so that a new version needs only its new layers.

use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};
use pando_protocol::files::Checksum;
use pando_protocol::spec_file::ImageName;
use serde_json::Value;

use super::skopeo;

/// A pull removes the files that no pull has used for this long. A monthly deploy still finds its base image.
const KEPT_FOR: Duration = Duration::from_secs(40 * 86_400);
/// A download that has not changed for this long was interrupted, and is removed.
const ABANDONED_AFTER: Duration = Duration::from_secs(86_400);
const FILES: &str = "blobs/sha256";
const DOWNLOADS: &str = "downloads";

/// The folder of the cache. Several commands may use it at once, because each file arrives by a rename.
pub struct ImageCache(PathBuf);

impl ImageCache {
    pub fn open() -> Result<Self> {
        const ADVICE: &str = "set XDG_CACHE_HOME to a folder that may hold pulled images";
        let chosen = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
        let folder = chosen
            .filter(|folder| folder.is_absolute())
            .or_else(|| Some(std::env::home_dir()?.join(".cache")))
            .with_context(|| format!("this user has no home folder: {ADVICE}"))?
            .join("pando/images");
        for name in [FILES, DOWNLOADS] {
            // An image may be private.
            let made = DirBuilder::new().recursive(true).mode(0o700).create(folder.join(name));
            made.with_context(|| format!("cannot create {folder:?} ({ADVICE})"))?;
        }
        Ok(Self(folder))
    }

    pub fn folder(&self) -> &Path {
        &self.0
    }

    /// Downloads the missing files of the image with this digest. Returns the checksum of its manifest in the cache, which
    /// differs from the digest if skopeo has converted Docker's format.
    pub async fn fetch(&self, name: &ImageName, digest: Checksum) -> Result<Checksum> {
        let mut name = name.clone();
        name.digest = Some(digest);
        let download = tempfile::tempdir_in(self.0.join(DOWNLOADS))?;
        skopeo::copy(&name, download.path(), &self.0.join("blobs")).await?;
        let checksum = digest_in(&read_json(&download.path().join("index.json"))?["manifests"][0])?;
        let manifest = read_json(&self.file(checksum))?;
        for part in manifest["layers"]
            .as_array()
            .into_iter()
            .flatten()
            .chain([&manifest["config"]])
        {
            let path = self.file(digest_in(part)?);
            let marked = File::open(&path).and_then(|file| file.set_modified(SystemTime::now()));
            marked.with_context(|| format!("cannot use {path:?}"))?;
        }
        Ok(checksum)
    }

    pub fn configuration(&self, manifest: Checksum) -> Result<Value> {
        let manifest = read_json(&self.file(manifest))?;
        read_json(&self.file(digest_in(&manifest["config"])?))
    }

    /// Errors are ignored, because the next pull tries again.
    pub fn remove_unused(&self) {
        for file in self.older_than(FILES, KEPT_FOR) {
            _ = fs::remove_file(file);
        }
        for download in self.older_than(DOWNLOADS, ABANDONED_AFTER) {
            _ = fs::remove_dir_all(download);
        }
    }

    fn older_than(&self, folder: &str, limit: Duration) -> Vec<PathBuf> {
        let age = |entry: &fs::DirEntry| entry.metadata().ok()?.modified().ok()?.elapsed().ok();
        let entries = fs::read_dir(self.0.join(folder)).into_iter().flatten().flatten();
        entries
            .filter(|entry| age(entry) > Some(limit))
            .map(|entry| entry.path())
            .collect()
    }

    fn file(&self, checksum: Checksum) -> PathBuf {
        self.0.join(FILES).join(checksum.to_string())
    }
}

/// The digest in an entry of an index or a manifest.
pub fn digest_in(descriptor: &Value) -> Result<Checksum> {
    let digest = descriptor["digest"].as_str().and_then(|text| text.parse().ok());
    digest.context("its manifest names a file without a SHA-256 digest: build the image again")
}

fn read_json(path: &Path) -> Result<Value> {
    let content = fs::read(path).with_context(|| format!("cannot read {path:?}"))?;
    serde_json::from_slice(&content).with_context(|| format!("{path:?} is damaged, so delete it"))
}
