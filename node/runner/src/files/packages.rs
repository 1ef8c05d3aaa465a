//! Fetches and unpacks packages, which are the archives and container images that a spec names, and copies the content
//! of the archives into the folders of children.

use std::sync::Arc;

use pando_node_host::threads::DiskThreads;
use pando_protocol::codec::{self, FRAME_LIMIT};
use pando_protocol::files::{Checksum, ChildFile};
use pando_protocol::ids::{Incarnation, Path};
use pando_protocol::package::{Package, PackageKind};
use pando_protocol::spec::ProcessSpec;

use super::unpacked::{self, unpacked_folder};
use super::{NodeFiles, on_own_thread};

impl NodeFiles {
    /// Fetches all files of a spec to this node before a run needs them. The work continues if this future is dropped.
    pub(super) async fn prepare(&self, spec: Arc<ProcessSpec>) -> Result<(), String> {
        let files = self.clone();
        let key = Checksum::of(&codec::encode::<FRAME_LIMIT>(&spec).unwrap_or_default());
        let work = async move {
            for file in &spec.files {
                files.source(file, &spec).await?;
            }
            for package in spec.all_packages() {
                files.unpack(package, &spec).await?;
            }
            Ok(())
        };
        self.preparing.finish(key, work).await
    }

    /// Makes sure that the run's container image is unpacked on this node, and that the content of the spec's archives
    /// is in the run's folder `child`.
    pub(super) async fn install_packages(
        &self,
        (path, run): (&Path, Incarnation),
        child: &str,
        spec: &Arc<ProcessSpec>,
    ) -> Result<(), String> {
        let cannot_write = |error| format!("cannot write its files: {error}");
        let data = self.data.clone();
        let known = spec.clone();
        let check = move |folder: super::ChildFolder| {
            Ok(unpacked::are_installed(&data, &known.packages, &mut folder.writer().map_err(cannot_write)?))
        };
        let are_installed = self.in_folder(child, check).await?;
        for package in spec.all_packages().filter(|package| !are_installed || package.kind == PackageKind::Image) {
            let _shown = self.awaited.add(path, run, name_of(package));
            self.unpack(package, spec).await?;
        }
        if are_installed {
            return Ok(());
        }
        let data = self.data.clone();
        let spec = spec.clone();
        let install = move |folder: super::ChildFolder| {
            let mut child = folder.writer().map_err(cannot_write)?;
            let written = unpacked::install(&data, &spec.packages, &mut child).map_err(cannot_write)?;
            if spec.is_transitory() { Ok(()) } else { folder.note_unpacked(&written, &mut child).map_err(cannot_write) }
        };
        self.in_folder(child, install).await
    }

    /// Fetches and unpacks an archive or image, unless this node has done so already. Concurrent calls for the same one
    /// share the work.
    async fn unpack(&self, package: &Package, spec: &Arc<ProcessSpec>) -> Result<(), String> {
        let files = self.clone();
        let package = package.clone();
        let spec = spec.clone();
        let target = unpacked_folder(&self.data, &package);
        let key = target.clone();
        let work = async move {
            let known = target.clone();
            if DiskThreads::Bulk.run(move || unpacked::renew(&known)).await {
                return Ok(());
            }
            let name = name_of(&package).to_owned();
            let mut pieces = Vec::new();
            for checksum in package.pieces {
                let piece = ChildFile { to: name.clone(), checksum, mode: 0, url: package.url.clone() };
                pieces.push((checksum, files.source(&piece, &spec).await?));
            }
            let _turn = files.unpacking_turn.lock().await;
            let unpack = move || {
                unpacked::unpack(package.kind, &pieces, &target)
                    .map_err(|error| format!("cannot unpack {name:?}: {error}"))
            };
            on_own_thread(unpack).await
        };
        self.unpacking.finish(key, work).await
    }
}

/// The name by which status and error messages refer to an archive or image.
fn name_of(package: &Package) -> &str {
    match package.kind {
        PackageKind::Image => "image",
        PackageKind::Archive if package.to.is_empty() => "archive",
        PackageKind::Files if package.to.is_empty() => "files",
        PackageKind::Files | PackageKind::Archive => &package.to,
    }
}
