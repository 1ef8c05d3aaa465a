//! Remembers which file content the specs of the cluster refer to.
//! A cache must keep it, because a URL may stop working.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::SystemTime;

use pando_protocol::disk::NamedContent;
use pando_protocol::files::Checksum;

/// The last answer of the cluster, and when the node asked for it.
#[derive(Debug, Default)]
pub(super) struct NamedFiles(Mutex<Option<(NamedContent, SystemTime)>>);

impl NamedFiles {
    pub fn set(&self, content: NamedContent, asked: SystemTime) {
        *self.lock() = Some((content, asked));
    }

    /// Whether a spec is known to name this file.
    pub fn has_file(&self, file: Checksum) -> bool {
        self.lock()
            .as_ref()
            .is_some_and(|(content, _)| content.files.contains(&file))
    }

    /// Whether it is known that no spec names this file. If it was `used` after the last question, a new spec may name it.
    pub fn lacks_file(&self, file: Checksum, used: SystemTime) -> bool {
        self.lock()
            .as_ref()
            .is_some_and(|(content, asked)| used < *asked && !content.files.contains(&file))
    }

    fn lock(&self) -> MutexGuard<'_, Option<(NamedContent, SystemTime)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
