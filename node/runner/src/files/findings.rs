//! Records the properties of an unpacked archive that some specs refuse and others accept. All functions block.
//!
//! Specs share an unpacked archive, so the findings are stored beside its content.
#![expect(
    clippy::disallowed_methods,
    reason = "on the disk threads, or on a thread of its own"
)]

use std::fmt::Display;
use std::path::Path;
use std::{fs, io};

use pando_protocol::spec::ProcessSpec;
use serde::{Deserialize, Serialize};

pub(super) const FILE: &str = "findings.json";

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Findings {
    /// The first reason why the result may not be exact. Builds before rules version 8 accepted such an archive.
    pub flaw: Option<String>,
    /// Whether a part is compressed with xz, which those builds cannot read.
    pub has_xz: bool,
}

impl Findings {
    pub fn note_flaw(&mut self, why: impl Display) {
        self.flaw.get_or_insert_with(|| why.to_string());
    }

    pub fn save(&self, folder: &Path) -> io::Result<()> {
        fs::write(folder.join(FILE), serde_json::to_vec(self)?)
    }

    pub fn load(folder: &Path) -> io::Result<Self> {
        Ok(serde_json::from_slice(&fs::read(folder.join(FILE))?)?)
    }

    /// Fails if this spec may not use the archive.
    pub fn admit(self, spec: &ProcessSpec) -> io::Result<()> {
        match self.flaw {
            Some(flaw) if spec.has_new_archives => Err(io::Error::other(flaw)),
            _ if self.has_xz && !spec.has_new_archives => Err(io::Error::other(
                "it uses xz, which needs version 8 of the rules when it is first applied: pack it with gzip or zstd",
            )),
            _ => Ok(()),
        }
    }
}
