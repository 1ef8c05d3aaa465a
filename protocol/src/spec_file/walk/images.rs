//! The keys `image` and `mounts`.

use super::super::document::{Element, ElementValue};
use super::super::keys::{self, MemberKeys};
use super::super::values::{SpecReader, TableEntries};
use super::files::EntryError;
use crate::types::package::{Image, Mount, PackageKind};
use crate::types::spec::{Command, ProcessSpec};

impl SpecReader<'_> {
    pub fn image(&mut self, element: &Element, process: &mut ProcessSpec) -> Option<()> {
        let expected = "the path of an archive such as \"app.tar\", or a table such as { from = \"https://...\", sha256 = \"...\" }";
        let entry = self.entry_keys(element, "image", keys::IMAGE, expected)?;
        let resolved = self.resolve_archive(&entry, String::new(), PackageKind::Image).map_err(|error| {
            let advice = "; Pando does not pull from registries, so save the image first: docker save -o app.tar NAME";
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
        Some(items.iter().filter_map(|item| self.mount(item)).collect())
    }

    /// Reads a mount, either as a table or as Docker's `"/on/node:/in/container:ro"`. If only one path is given, it is
    /// used both on the node and in the container.
    fn mount(&mut self, element: &Element) -> Option<Mount> {
        const EXPECTED: &str = "a text such as \"/srv/data:/data:ro\", or a table with from, to and read_only";
        let ElementValue::Text(text) = &element.value else {
            let (mount, fields) = self.subtable(element, "mounts", keys::MOUNT, EXPECTED)?;
            return Some(if fields.get("to").is_some() { mount } else { Mount { to: mount.from.clone(), ..mount } });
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
        Some(Mount { from: from.into(), to: to.into(), read_only: access == "ro" })
    }

    /// Moves the child's `mounts` into its image. A child without `command` gets an empty one, which stands for the
    /// image's default command.
    pub fn complete_image(&mut self, fields: TableEntries<'_>, MemberKeys { process, mounts, .. }: &mut MemberKeys) {
        if let Some(entry) = fields.entry("mounts").filter(|_| fields.get("image").is_none()) {
            self.refuse(&entry.key_span, "only a container has mounts: add image, or remove this key");
        }
        if let Some(image) = &mut process.image {
            image.mounts = std::mem::take(mounts);
            if fields.get("command").is_none() {
                process.command = Command { program: String::new(), args: Vec::new() };
            }
        }
    }
}
