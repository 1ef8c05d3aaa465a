//! Turns an OCI archive, or the output of `docker save`, into a root folder and its settings. All functions block.
#![expect(clippy::disallowed_methods, reason = "on a thread of its own")]

mod formats;

use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

use pando_node_guard::container::{CONTENT_FOLDER, ImageSettings, SETTINGS_FILE};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use self::formats::{Descriptor, ImageConfiguration, ImageIndex, ImageManifest, Platform, own_architecture};
use super::archive::Unpacker;

/// The most bytes in one of the JSON files of an image.
const MAX_JSON: u64 = 4 << 20;
/// The greatest depth to which the indexes of an OCI image (lists of images or of further indexes) may be nested.
const MAX_INDEXES: usize = 4;

/// The paths of an image's configuration and layers in its archive. Each entry in the `manifest.json` of `docker save`
/// has this form.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ImageFiles {
    config: PathBuf,
    layers: Vec<PathBuf>,
}

/// Unpacks an image into `folder`.
pub(super) fn unpack(archive: File, folder: &Path) -> io::Result<()> {
    let parts = Parts(folder.join("archive"));
    Unpacker::new(&parts.0, false)?.unpack(archive)?;
    let files = parts.only_image()?;
    let config: ImageConfiguration = parts.json(&files.config)?;
    if !config.platform.is_own() {
        let Platform { os, architecture } = config.platform;
        let own = own_architecture();
        return Err(io::Error::other(format!("it is for {os}/{architecture}: build it with --platform linux/{own}")));
    }
    let mut root = Unpacker::new(&folder.join(CONTENT_FOLDER), true)?;
    files.layers.iter().try_for_each(|layer| root.unpack(parts.open(layer)?))?;
    let process = config.config.unwrap_or_default();
    let settings = ImageSettings {
        command: [process.entrypoint, process.cmd].into_iter().flatten().flatten().collect(),
        env: process.env.unwrap_or_default(),
        cwd: process.working_dir.unwrap_or_default(),
        user: process.user.unwrap_or_default(),
    };
    fs::write(folder.join(SETTINGS_FILE), serde_json::to_vec(&settings)?)?;
    fs::remove_dir_all(&parts.0)
}

/// The folder with the files of an archive.
struct Parts(PathBuf);

impl Parts {
    fn only_image(&self) -> io::Result<ImageFiles> {
        let mut images = match ["manifest.json", "index.json"].map(|name| self.0.join(name).exists()) {
            [true, _] => self.json("manifest.json".as_ref())?,
            [false, true] => self.images_of_index("index.json".as_ref(), MAX_INDEXES)?,
            [false, false] => {
                return Err(io::Error::other(
                    "it is not an image: make the archive with `docker save`, not `docker export`",
                ));
            }
        };
        match images.len() {
            1 => Ok(images.remove(0)),
            count => Err(io::Error::other(format!(
                "it has {count} images for linux/{}: save exactly one",
                own_architecture()
            ))),
        }
    }

    /// The images of an index that are built for this machine. An index also lists images for other platforms, and
    /// attestations.
    fn images_of_index(&self, index: &Path, depth_left: usize) -> io::Result<Vec<ImageFiles>> {
        let (index, mut images): (ImageIndex, _) = (self.json(index)?, Vec::new());
        for entry in &index.manifests {
            if entry.platform.as_ref().is_some_and(|platform| !platform.is_own()) {
                continue;
            }
            let kind = &entry.media_type;
            if (kind.contains("index") || kind.contains("list")) && depth_left > 0 {
                images.extend(self.images_of_index(&entry.file(), depth_left - 1)?);
            } else {
                let manifest: ImageManifest = self.json(&entry.file())?;
                images.push(ImageFiles {
                    config: manifest.config.file(),
                    layers: manifest.layers.iter().map(Descriptor::file).collect(),
                });
            }
            // Several tags may name one image.
            images.dedup_by(|one, other| one.config == other.config);
            if images.len() > 1 {
                break;
            }
        }
        Ok(images)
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
