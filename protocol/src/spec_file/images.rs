//! What a client needs to know about the images of a spec before it sends them.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufReader, Read};
use std::path::Path as FilePath;
use std::sync::Arc;

use serde_json::Value;

use super::SpecSources;
use crate::types::ids::Path;
use crate::types::package::{ArchiveFormat, Image};
use crate::types::spec::{Pool, TreeSpec, Work};

/// A larger file in the archive of an image is not its configuration.
const MAX_CONFIGURATION: u64 = 4 << 20;

impl SpecSources {
    /// The children whose image declares a volume, each with one of its volumes. This sees only local images in a tar
    /// or tar.gz archive.
    pub fn declared_volumes(&self) -> BTreeMap<Path, String> {
        let mut known = BTreeMap::new();
        let children = self.bundle.spec.children_with_files().into_iter();
        let volumes = children.filter_map(|(at, process)| {
            let archive = &self.source_of(&process.image.as_ref()?.archive)?.path;
            let volumes = known.entry(archive).or_insert_with(|| volumes_in(archive));
            Some((at, volumes.as_ref()?.first()?.clone()))
        });
        volumes.collect()
    }

    /// All volumes that an image declares. It is `None` unless the image is a local tar or tar.gz archive.
    pub fn volumes_of(&self, image: &Image) -> Option<Vec<String>> {
        volumes_in(&self.source_of(&image.archive)?.path)
    }
}

impl TreeSpec {
    /// Whether a child replaces the stop signal of its image with SIGTERM.
    pub fn stops_image_with_sigterm(&self) -> bool {
        let children = self.children_with_files();
        children
            .iter()
            .any(|(_, process)| process.image.as_ref().is_some_and(|image| image.stops_with_sigterm))
    }

    /// Treats an explicit SIGTERM like the default, so that an older cluster accepts the spec.
    pub fn leave_out_explicit_sigterm(&mut self) {
        self.edit_work(&mut |_, work| {
            if let Work::Process(process) | Work::Pool(Pool { process, .. }) = work {
                Arc::make_mut(process)
                    .image
                    .iter_mut()
                    .for_each(|image| image.stops_with_sigterm = false);
            }
        });
    }
}

fn volumes_in(archive: &FilePath) -> Option<Vec<String>> {
    let file = File::open(archive).ok()?;
    match File::open(archive).and_then(ArchiveFormat::of).ok()? {
        ArchiveFormat::Tar => volumes_among(tar::Archive::new(file).entries_with_seek().ok()?),
        ArchiveFormat::Gzip => volumes_among(
            tar::Archive::new(flate2::read::MultiGzDecoder::new(file))
                .entries()
                .ok()?,
        ),
        _ => None,
    }
}

fn volumes_among(entries: tar::Entries<'_, impl Read>) -> Option<Vec<String>> {
    let mut has_configuration = false;
    // The names do not matter here. Without `raw`, the library would read a name of any length into memory.
    let entries = entries.raw(true).map_while(Result::ok);
    for entry in entries.filter(|entry| entry.size() <= MAX_CONFIGURATION) {
        let file: Value = serde_json::from_reader(BufReader::new(entry)).unwrap_or_default();
        if let Some(volumes) = file["config"]["Volumes"].as_object().filter(|all| !all.is_empty()) {
            return Some(volumes.keys().cloned().collect());
        }
        has_configuration |= file["architecture"].is_string();
    }
    has_configuration.then(Vec::new)
}
