//! Computes the warnings about a valid spec that need the list of spec keys, or the files that the spec names.

use super::SpecSources;
use super::keys::is_member_key;
use pando_protocol::spec::script_warning;
use pando_protocol::spec::{SpecMistake, TreeSpec};

/// The warnings to show when a spec is applied. They include environment variables that are named like spec keys.
pub fn warnings(spec: &TreeSpec) -> Vec<SpecMistake> {
    spec.warnings_with(is_member_key)
}

impl SpecSources {
    /// The warnings of the spec, and those about the shell scripts among its files.
    pub fn warnings(&self) -> Vec<SpecMistake> {
        let mut warnings = warnings(&self.spec);
        for (at, process) in self.spec.children_with_files() {
            warnings.extend(process.files.iter().find_map(|file| {
                let what = script_warning(&file.to, self.contents.get(&file.checksum)?)?;
                Some(SpecMistake {
                    at: at.clone(),
                    key: "files".into(),
                    what,
                })
            }));
        }
        warnings
    }
}
