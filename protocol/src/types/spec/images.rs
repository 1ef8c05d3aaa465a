//! Finds the container images of a spec.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Pool, TreeSpec, Work};
use crate::types::checksum::Checksum;
use crate::types::ids::Path;
use crate::types::package::Image;

/// The only piece of an image that is not pulled yet. No cluster has it, so such a spec cannot be applied.
pub const NOT_PULLED: Checksum = Checksum([0; 32]);

impl Image {
    /// Whether the spec has only the name of this image, so that the client must still fill in its pieces.
    pub fn needs_pull(&self) -> bool {
        self.origin.is_some() && *self.archive.pieces == [NOT_PULLED]
    }
}

impl TreeSpec {
    /// The image of each process or pool that has one.
    pub fn images(&self) -> BTreeMap<Path, &Image> {
        let children = self.children_with_files().into_iter();
        children
            .filter_map(|(at, process)| Some((at, process.image.as_deref()?)))
            .collect()
    }

    /// Visits the image of each process or pool that has one.
    pub fn edit_images(&mut self, mut edit: impl FnMut(&Path, &mut Image)) {
        self.edit_work(&mut |at, work| {
            if let Work::Process(process) | Work::Pool(Pool { process, .. }) = work
                && let Some(image) = &mut Arc::make_mut(process).image
            {
                edit(&at, image);
            }
        });
    }
}
