//! Turns an OCI archive, or the output of `docker save`, into a root folder and its settings. All functions block.
#![expect(clippy::disallowed_methods, reason = "on a thread of its own")]

mod formats;
mod settings;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

use pando_node_guard::container::{CONTENT_FOLDER, SETTINGS_FILE};
use pando_protocol::package::{PackageKind, own_architecture};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use self::formats::{Descriptor, ImageConfiguration, ImageIndex, ImageManifest, Platform};
use super::archive::Unpacker;
use super::findings::Findings;

/// The most bytes in one of the JSON files of an image.
const MAX_JSON: u64 = 4 << 20;
/// The most entries in all indexes (lists of images or of further indexes) of an archive. One with more is refused.
const MAX_LISTED: usize = 1_000;

/// The paths of an image's configuration and layers in its archive. Each entry in the `manifest.json` of `docker save`
/// has this form.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ImageFiles {
    config: PathBuf,
    layers: Vec<PathBuf>,
}

/// Unpacks an image into `folder`.
pub(super) fn unpack(archive: File, folder: &Path) -> io::Result<Findings> {
    let parts = Parts(folder.join("archive"));
    let mut outer = Unpacker::new(&parts.0, PackageKind::Archive)?;
    outer.unpack(archive)?;
    let mut root = Unpacker::new(&folder.join(CONTENT_FOLDER), PackageKind::Image)?;
    root.findings = outer.findings;
    let files = parts.only_image()?;
    let config: ImageConfiguration = parts.json(&files.config)?;
    let checksums = config.rootfs.and_then(|layers| layers.diff_ids).unwrap_or_default();
    if !checksums.is_empty() && checksums.len() != files.layers.len() {
        let found = files.layers.len();
        let stated = checksums.len();
        root.findings.note_flaw(format!(
            "it has {found} layers instead of {stated}: save the image again"
        ));
    }
    for (number, layer) in files.layers.iter().enumerate() {
        let found = root.unpack(parts.open(layer)?)?;
        if checksums
            .get(number)
            .is_some_and(|stated| found.iter().all(|one| *stated != format!("sha256:{one}")))
        {
            root.findings.note_flaw(format!(
                "its layer {layer:?} has a wrong checksum: save the image again"
            ));
        }
    }
    let settings = config.config.unwrap_or_default().resolve(&mut root.findings);
    fs::write(folder.join(SETTINGS_FILE), serde_json::to_vec(&settings)?)?;
    fs::remove_dir_all(&parts.0)?;
    Ok(root.findings)
}

/// An image that an archive lists. Its files may be absent if it is for another platform.
type ListedImage = (Platform, io::Result<ImageFiles>);

fn wrong_platform(images: &[ListedImage]) -> io::Error {
    // An attestation has the platform unknown/unknown.
    let real = images
        .iter()
        .map(|(platform, _)| platform)
        .filter(|platform| platform.os != "unknown");
    let names: BTreeSet<_> = real
        .map(|platform| format!("{}/{}", platform.os, platform.architecture))
        .collect();
    if names.is_empty() {
        return io::Error::other("it has no image: save exactly one");
    }
    let names = Vec::from_iter(names).join(" and ");
    let own = own_architecture();
    io::Error::other(format!("it is for {names}: build it with --platform linux/{own}"))
}

/// The folder with the files of an archive.
struct Parts(PathBuf);

impl Parts {
    /// The image for this machine. Of several variants it takes the lowest, so that all nodes run the same one.
    fn only_image(&self) -> io::Result<ImageFiles> {
        let mut listed = self.images()?;
        // An index also lists the images that were not saved. If none is whole, the error names a missing file.
        if listed.iter().any(|image| self.is_whole(image)) {
            listed.retain(|image| self.is_whole(image));
        }
        let (own, others): (Vec<_>, Vec<_>) = listed.into_iter().partition(|(platform, _)| platform.is_own());
        let lowest = own
            .iter()
            .map(|(platform, _)| platform.level().to_owned())
            .min()
            .unwrap_or_default();
        // Several tags may name one image.
        let mut images = BTreeMap::new();
        for (_, files) in own.into_iter().filter(|(platform, _)| platform.level() == lowest) {
            let files = files?;
            images.insert(files.config.clone(), files);
        }
        if images.len() > 1 {
            let count = images.len();
            let own = own_architecture();
            return Err(io::Error::other(format!(
                "it has {count} images for linux/{own}: save exactly one"
            )));
        }
        // The configuration may contradict the index.
        let image = self.with_platform(images.into_values().next().ok_or_else(|| wrong_platform(&others))?)?;
        if image.0.is_own() {
            image.1
        } else {
            Err(wrong_platform(&[image]))
        }
    }

    fn images(&self) -> io::Result<Vec<ListedImage>> {
        match ["manifest.json", "index.json"].map(|name| self.0.join(name).exists()) {
            [true, false] => self.images_of_manifest(),
            // An exporter may list all platforms in the index, but only its own in the manifest.
            [true, true] => match self.images_of_manifest() {
                Ok(images) if images.iter().any(|image| image.0.is_own() && self.is_whole(image)) => Ok(images),
                of_manifest => match self.images_of_index() {
                    Ok(images) if images.iter().any(|image| self.is_whole(image)) => Ok(images),
                    _ => of_manifest,
                },
            },
            [false, true] => self.images_of_index(),
            [false, false] => Err(io::Error::other(
                "it is not an image: make the archive with `docker save`, not `docker export`",
            )),
        }
    }

    fn is_whole(&self, (platform, files): &ListedImage) -> bool {
        let Ok(files) = files else { return false };
        let mut names = files.layers.iter().chain([&files.config]);
        platform.os != "unknown" && names.all(|name| self.open(name).is_ok())
    }

    fn images_of_manifest(&self) -> io::Result<Vec<ListedImage>> {
        let listed: Vec<ImageFiles> = self.json("manifest.json".as_ref())?;
        listed.into_iter().map(|files| self.with_platform(files)).collect()
    }

    fn images_of_index(&self) -> io::Result<Vec<ListedImage>> {
        let mut open = self.json::<ImageIndex>("index.json".as_ref())?.manifests;
        let mut images = Vec::new();
        let mut listed = open.len();
        while let Some(entry) = open.pop() {
            if listed > MAX_LISTED {
                return Err(io::Error::other(format!(
                    "it lists more than {MAX_LISTED} images: save exactly one"
                )));
            }
            let is_index = entry.media_type.contains("index") || entry.media_type.contains("list");
            if is_index && entry.platform.as_ref().is_none_or(Platform::is_own) {
                let inner = self.json::<ImageIndex>(&entry.file())?.manifests;
                listed += inner.len();
                open.extend(inner);
                continue;
            }
            let files = self.json(&entry.file()).map(|manifest: ImageManifest| ImageFiles {
                config: manifest.config.file(),
                layers: manifest.layers.iter().map(Descriptor::file).collect(),
            });
            images.push(match entry.platform {
                Some(platform) => (platform, files),
                None => self.with_platform(files?)?,
            });
        }
        Ok(images)
    }

    fn with_platform(&self, files: ImageFiles) -> io::Result<ListedImage> {
        Ok((self.json(&files.config)?, Ok(files)))
    }

    fn json<T: DeserializeOwned>(&self, name: &Path) -> io::Result<T> {
        let read = serde_json::from_reader(BufReader::new(self.open(name)?.take(MAX_JSON)));
        read.map_err(|error| io::Error::other(format!("its file {name:?} is not valid: {error}")))
    }

    /// Opens a file of the archive. `docker save` stores equal layers as links, so this follows a link if its target is
    /// inside the archive.
    fn open(&self, name: &Path) -> io::Result<File> {
        let top = self.0.canonicalize()?;
        let path = top.join(name).canonicalize().ok().filter(|path| path.starts_with(&top));
        File::open(path.ok_or_else(|| io::Error::other(format!("it lacks its file {name:?}: save the image again")))?)
    }
}

#[cfg(test)]
mod tests;
