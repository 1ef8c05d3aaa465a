//! What a client needs to know about the images of a spec before it sends them.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufReader, Read};
use std::path::Path as FilePath;
use std::sync::Arc;

use serde_json::Value;

use super::SpecSources;
use crate::types::ids::Path;
use crate::types::package::ArchiveFormat;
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
            Some((at, known.entry(archive).or_insert_with(|| volume_in(archive)).clone()?))
        });
        volumes.collect()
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

fn volume_in(archive: &FilePath) -> Option<String> {
    let file = File::open(archive).ok()?;
    match File::open(archive).and_then(ArchiveFormat::of).ok()? {
        ArchiveFormat::Tar => volume_among(tar::Archive::new(file).entries_with_seek().ok()?),
        ArchiveFormat::Gzip => volume_among(
            tar::Archive::new(flate2::read::MultiGzDecoder::new(file))
                .entries()
                .ok()?,
        ),
        _ => None,
    }
}

fn volume_among(entries: tar::Entries<'_, impl Read>) -> Option<String> {
    // The names do not matter here. Without `raw`, the library would read a name of any length into memory.
    entries
        .raw(true)
        .map_while(Result::ok)
        .filter(|entry| entry.size() <= MAX_CONFIGURATION)
        .find_map(|entry| {
            let file: Value = serde_json::from_reader(BufReader::new(entry)).ok()?;
            file["config"]["Volumes"].as_object()?.keys().next().cloned()
        })
}
