//! Keeps the files of pulled images on this machine, so that a new version needs only its new layers.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, bail};
use pando_protocol::files::Checksum;
use pando_spec_file::ImageName;
use serde_json::Value;

use super::manifest::{digest_in, files_of};
use super::skopeo;

/// A pull removes the files that no pull has used for this long. A monthly deploy still finds its base image.
const KEPT_FOR: Duration = Duration::from_secs(40 * 86_400);
/// A download that has not changed for this long was interrupted, and is removed.
const ABANDONED_AFTER: Duration = Duration::from_secs(86_400);
const FILES: &str = "blobs/sha256";
const DOWNLOADS: &str = "downloads";

/// The folder of the cache. Several commands may use it at once, because each file arrives by a rename.
#[derive(Clone)]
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

    /// Downloads the missing and the damaged files of the image with this digest. Returns the checksum of its manifest in the cache, which
    /// differs from the digest if skopeo has converted Docker's format.
    pub async fn fetch(&self, name: &ImageName, digest: Checksum) -> Result<Checksum> {
        let mut name = name.clone();
        name.digest = Some(digest);
        // skopeo trusts each file that it finds in the cache, so a damaged one needs a second copy.
        for _ in 0..2 {
            let download = tempfile::tempdir_in(self.0.join(DOWNLOADS))?;
            skopeo::copy(&name, download.path(), &self.0.join("blobs")).await?;
            let manifest = digest_in(&read_json(&download.path().join("index.json"))?["manifests"][0])?;
            let cache = self.clone();
            if tokio::task::spawn_blocking(move || cache.check_image(manifest)).await?? {
                return Ok(manifest);
            }
        }
        bail!(
            "its files in {:?} are damaged again after a new download: check that disk",
            self.0
        )
    }

    /// Whether all files of an image are intact. This removes the damaged ones.
    fn check_image(&self, manifest: Checksum) -> Result<bool> {
        if !self.check_file(manifest)? {
            return Ok(false);
        }
        let manifest = read_json(&self.file(manifest))?;
        let mut is_intact = true;
        for digest in files_of(&manifest)? {
            is_intact &= self.check_file(digest)?;
        }
        Ok(is_intact)
    }

    /// Whether a file has its digest. If so, it is marked as used, and otherwise it is removed.
    fn check_file(&self, digest: Checksum) -> Result<bool> {
        let path = self.file(digest);
        let check = || -> io::Result<bool> {
            let file = File::open(&path)?;
            let is_intact = checksum_of(&file)? == digest;
            if is_intact {
                file.set_modified(SystemTime::now())?;
            } else {
                fs::remove_file(&path)?;
            }
            Ok(is_intact)
        };
        check().with_context(|| format!("cannot use {path:?}"))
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

fn checksum_of(file: &File) -> io::Result<Checksum> {
    let mut digest = ring::digest::Context::new(&ring::digest::SHA256);
    let mut block = Vec::new();
    while file.take(1 << 20).read_to_end(&mut block)? > 0 {
        digest.update(&block);
        block.clear();
    }
    Ok(digest.finish().into())
}

fn read_json(path: &Path) -> Result<Value> {
    let content = fs::read(path).with_context(|| format!("cannot read {path:?}"))?;
    serde_json::from_slice(&content).with_context(|| format!("{path:?} is damaged, so delete it"))
}
