//! Builds the canonical archive of an image, which depends only on its layers and its configuration.
//!
//! The archive has the layout of `docker save`: first the layers in their order, then the JSON files. It has no times
//! and no tags. **Its bytes must never change,** because that would restart every container at the next apply.

mod listing;
mod saved;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use self::listing::ImageParts;
use self::saved::SavedFiles;
use pando_protocol::files::Checksum;

/// The most bytes in one of the JSON files of an image. Nodes refuse a larger one.
pub(super) const MAX_JSON: u64 = 4 << 20;

/// The content of a canonical archive. It has one image for each of its architectures.
#[derive(Debug, Clone, Default)]
pub(super) struct ImageArchive {
    /// The layers, with their names in the archive.
    pub layers: Vec<(String, Blob)>,
    /// The configurations, with their names in the archive.
    pub configurations: Vec<(String, Blob)>,
    /// The content of `manifest.json`.
    pub manifest: String,
}

impl ImageArchive {
    /// Finds the images in an archive of the user. It is `None` if that must be sent as it is, because it has another
    /// compression, or a flaw that the nodes will explain.
    pub fn of_saved(path: &Path) -> io::Result<Option<Self>> {
        let Some(files) = SavedFiles::of(path)? else {
            return Ok(None);
        };
        Ok(listing::images(&|name| files.find(name)).map(Self::of))
    }

    /// Finds the images with these manifests in a folder that has them below `blobs`. It is `None` if a file is missing.
    pub fn of_pulled(folder: &Path, manifests: &[Checksum]) -> Option<Self> {
        let find = |name: &str| {
            let path = folder.join(name);
            Some(Blob {
                offset: 0,
                bytes: path.metadata().ok()?.len(),
                file: BlobFile::Named(path),
            })
        };
        let images = manifests
            .iter()
            .map(|manifest| listing::of_manifest(&find, &format!("sha256:{manifest}")));
        images.collect::<Option<_>>().map(Self::of)
    }

    fn of(images: Vec<ImageParts>) -> Self {
        let mut archive = Self::default();
        let mut numbers = BTreeMap::new();
        let mut entries = Vec::new();
        for image in images {
            let mut names = Vec::new();
            for layer in image.layers {
                let next = archive.layers.len();
                let number = *numbers.entry(layer.place()).or_insert(next);
                let name = format!("layer-{number}");
                names.push(format!("\"{name}\""));
                if number == next {
                    archive.layers.push((name, layer));
                }
            }
            let name = format!("config-{}.json", entries.len());
            entries.push(format!(r#"{{"Config":"{name}","Layers":[{}]}}"#, names.join(",")));
            archive.configurations.push((name, image.configuration));
        }
        archive.manifest = format!("[{}]", entries.join(","));
        archive
    }
}

/// A layer or JSON file of an image. It is a section of a file on the client's disk.
#[derive(Debug, Clone)]
pub(super) struct Blob {
    file: BlobFile,
    offset: u64,
    pub bytes: u64,
}

#[derive(Debug, Clone)]
enum BlobFile {
    Named(PathBuf),
    /// The decompressed copy of an archive. It has no name, so it cannot be left behind.
    Temporary(Arc<File>),
}

impl Blob {
    pub fn open(&self) -> io::Result<impl Read> {
        let reader = ReadAt {
            file: self.file.open()?,
            offset: self.offset,
        };
        Ok(reader.take(self.bytes))
    }

    pub fn json(&self) -> Option<serde_json::Value> {
        serde_json::from_reader(io::BufReader::new(self.open().ok()?.take(MAX_JSON))).ok()
    }

    /// Identifies the blob among those of its image.
    fn place(&self) -> (Option<PathBuf>, u64) {
        match &self.file {
            BlobFile::Named(path) => (Some(path.clone()), self.offset),
            BlobFile::Temporary(_) => (None, self.offset),
        }
    }
}

impl BlobFile {
    fn open(&self) -> io::Result<File> {
        match self {
            Self::Named(path) => File::open(path),
            Self::Temporary(file) => file.try_clone(),
        }
    }
}

/// Reads a file with a position of its own, because all readers of a temporary file share that of the kernel.
struct ReadAt {
    file: File,
    offset: u64,
}

impl Read for ReadAt {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.file.read_at(buffer, self.offset)?;
        self.offset += length as u64;
        Ok(length)
    }
}
