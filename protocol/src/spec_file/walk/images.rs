//! The keys `image`, `mounts` and `args`.

use super::super::document::{Element, ElementValue};
use super::super::keys::{self, MemberKeys};
use super::super::values::{SpecReader, TableEntries};
use super::files::EntryError;
use crate::types::input::misleading_path;
use crate::types::package::{Image, Mount, PackageKind};
use crate::types::spec::{Command, ProcessSpec, Signal};

impl SpecReader<'_> {
    pub fn image(&mut self, element: &Element, process: &mut ProcessSpec) -> Option<()> {
        let expected = "the path of an archive such as \"app.tar\", or a table such as { from = \"https://...\", sha256 = \"...\" }";
        let entry = self.entry_keys(element, "image", keys::IMAGE, expected)?;
        let resolved = self
            .resolve_archive(&entry, String::new(), PackageKind::Image)
            .map_err(|error| {
                let advice =
                    "; Pando does not pull from registries, so save the image first: docker save -o app.tar NAME";
                match error {
                    EntryError::MissingFile(why) => why + advice,
                    EntryError::Other(why) => why,
                }
            });
        process.image = Some(Box::new(Image::new(self.unless_refused(element, &entry, resolved)?)));
        process.download_headers.extend(entry.into_download_headers());
        Some(())
    }

    pub fn mounts(&mut self, element: &Element) -> Option<Vec<Mount>> {
        let items = self.array(element, "an array of mounts such as [\"/srv/data:/data\"]")?;
        Some(
            items
                .iter()
                .filter_map(|item| self.mount(item))
                .map(with_origin)
                .collect(),
        )
    }

    pub fn arguments(&mut self, element: &Element) -> Option<Vec<String>> {
        let words = self.texts(element, "an array of texts such as [\"--port\", \"8080\"]")?;
        Some(words.into_iter().map(String::from).collect())
    }

    /// Reads a mount, either as a table or as Docker's `"/on/node:/in/container:ro"`. If only one path is given, it is
    /// used both on the node and in the container.
    fn mount(&mut self, element: &Element) -> Option<Mount> {
        const EXPECTED: &str = "a text such as \"/srv/data:/data:ro\", or a table with from, to and read_only";
        let ElementValue::Text(text) = &element.value else {
            let (mount, fields) = self.subtable(element, "mounts", keys::MOUNT, EXPECTED)?;
            return Some(if fields.get("to").is_some() {
                mount
            } else {
                Mount {
                    to: mount.from.clone(),
                    ..mount
                }
            });
        };
        let (from, to, access) = match Vec::from_iter(text.split(':').map(str::trim))[..] {
            [both] => (both, both, "rw"),
            [both, access @ ("ro" | "rw")] => (both, both, access),
            [from, to] => (from, to, "rw"),
            [from, to, access @ ("ro" | "rw")] => (from, to, access),
            _ => {
                self.wrong(element, EXPECTED);
                return None;
            }
        };
        Some(Mount {
            from: from.into(),
            to: to.into(),
            read_only: access == "ro",
            is_own: false,
        })
    }

    /// Moves the child's `mounts` and `args` into its image. A child without `command` gets an empty one, which stands for the
    /// image's default command.
    pub fn complete_image(
        &mut self,
        fields: TableEntries<'_>,
        MemberKeys {
            process, mounts, args, ..
        }: &mut MemberKeys,
    ) {
        if let Some(entry) = fields.entry("mounts")
            && fields.get("image").is_none()
        {
            self.refuse(
                &entry.key_span,
                "only a container has mounts: add image, or remove this key",
            );
        }
        if let Some(entry) = fields.entry("args")
            && fields.get("image").is_none()
        {
            self.refuse(
                &entry.key_span,
                "only a container has args: put the arguments into command, after the program",
            );
        }
        if let Some(image) = &mut process.image {
            image.mounts = std::mem::take(mounts);
            image.args = args.take();
            image.stops_with_sigterm = fields.get("stop_signal").is_some() && process.stop_signal == Signal::TERM;
            if fields.get("command").is_none() {
                process.command = Command {
                    program: String::new(),
                    args: Vec::new(),
                };
            }
        }
    }
}

/// Lets a relative source begin in the child's own folder. One such as `~/data` is left for the check to refuse.
fn with_origin(mount: Mount) -> Mount {
    if mount.from.is_empty() || mount.from.starts_with('/') || misleading_path(&mount.from).is_some() {
        return mount;
    }
    let parts = Vec::from_iter(mount.from.split('/').filter(|part| !matches!(*part, "" | ".")));
    Mount {
        from: if parts.is_empty() { ".".into() } else { parts.join("/") },
        is_own: true,
        ..mount
    }
}
