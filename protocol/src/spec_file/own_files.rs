//! Checks the files that `env_file` and `mounts` expect in the child's own folder against those that `files` sends.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use super::{LocalPackage, SpecSources};
use crate::types::left_data::VOLUMES;
use crate::types::package::Package;
use crate::types::spec::{MAX_COMMAND_BYTES, Pool, ProcessSpec, SpecMistake, Work};
use crate::types::variable_file::VariableFile;

impl SpecSources {
    /// Returns the warnings about relative paths in `env_file` and `mounts`. Fails if a sent `env_file` is not valid.
    pub fn check_own_files(&self) -> Result<Vec<SpecMistake>, SpecMistake> {
        let mut warnings = Vec::new();
        for (at, child) in self.bundle.spec.children() {
            let (Work::Process(process) | Work::Pool(Pool { process, .. })) = &child.work else {
                continue;
            };
            let mounts = process
                .image
                .iter()
                .flat_map(|image| &image.mounts)
                .map(|mount| ("mounts", &mount.from));
            let paths = process
                .variable_files
                .iter()
                .map(|path| ("env_file", path))
                .chain(mounts);
            for (key, path) in paths.filter(|(_, path)| !path.starts_with('/') && *path != ".") {
                let about = |what: &str| SpecMistake {
                    at: at.clone(),
                    key: key.into(),
                    what: format!("{path:?}: {what}"),
                };
                match self.sent_as(process, Path::new(path.trim_start_matches("./"))) {
                    // The node has made this folder for a volume.
                    Sent::Nothing if key == "mounts" && Path::new(path).starts_with(VOLUMES) => {}
                    Sent::Nothing if path.starts_with('-') => warnings.push(about(
                        "a leading - does not make a file optional, but is part of its name: remove it",
                    )),
                    Sent::Nothing => warnings.push(about(
                        "a relative path begins in the child's own folder, but nothing is sent there: add it to files",
                    )),
                    Sent::Content(content) if key == "env_file" => {
                        let file = VariableFile::parse(&content).map_err(|why| about(&why))?;
                        warnings.extend(file.warnings.iter().map(|what| about(what)));
                    }
                    Sent::Content(_) | Sent::Unknown => {}
                }
            }
        }
        Ok(warnings)
    }

    /// The source of a package, if it lies on this machine.
    pub(super) fn source_of(&self, package: &Package) -> Option<&LocalPackage> {
        self.packages
            .iter()
            .find(|local| local.pieces.iter().map(|(piece, _)| piece).eq(&package.pieces))
    }

    fn sent_as(&self, process: &ProcessSpec, path: &Path) -> Sent {
        if let Some(file) = process.files.iter().find(|file| Path::new(&file.to).starts_with(path)) {
            let content = if Path::new(&file.to) == path {
                self.bundle.contents.get(&file.checksum)
            } else {
                None
            };
            return content.map_or(Sent::Unknown, |content| Sent::Content(content.to_vec()));
        }
        // A later package overwrites an earlier one.
        for package in process.packages.iter().rev() {
            if Path::new(&package.to).starts_with(path) {
                return Sent::Unknown;
            }
            let Ok(name) = path.strip_prefix(&package.to) else {
                continue;
            };
            let Some(entries) = self.source_of(package).and_then(|local| local.entries.as_ref()) else {
                return Sent::Unknown;
            };
            if let Some(entry) = entries.iter().find(|entry| Path::new(&entry.name) == name) {
                let mut content = Vec::new();
                let read = File::open(&entry.path)
                    .and_then(|file| file.take(MAX_COMMAND_BYTES as u64 + 1).read_to_end(&mut content));
                return read.map_or(Sent::Unknown, |_| Sent::Content(content));
            }
        }
        Sent::Nothing
    }
}

/// What a spec puts at a path of the child's own folder.
enum Sent {
    Nothing,
    /// A folder, a download, or perhaps a part of an archive.
    Unknown,
    Content(Vec<u8>),
}
