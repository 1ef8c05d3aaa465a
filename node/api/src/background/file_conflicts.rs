//! Reports the files of a child for which both its own version and that of the spec exist.
//! See `docs/files.md#if-the-child-changes-a-file`.

use std::time::Duration;

use pando_node_consensus::troubles::TroubleKind;
use pando_node_runner::files::SecondVersion;
use pando_node_runner::work_folders::folder_of;
use pando_protocol::ids::Path;
use pando_protocol::trouble::Trouble;
use tokio::time::timeout;

use crate::Api;

/// The problem ends this long after the user has moved the last file.
const CHECK_EVERY: Duration = Duration::from_secs(3);
/// A trouble names this many files, so that it stays short.
const NAMED: usize = 3;

impl Api {
    /// Never returns.
    pub(super) async fn watch_file_conflicts(&self) {
        loop {
            if let Ok(found) = self.files.second_versions(NAMED + 1).await {
                self.troubles
                    .set_detailed(TroubleKind::FileConflict, self.file_conflict(&found));
            }
            _ = timeout(CHECK_EVERY, self.files.installed.notified()).await;
        }
    }

    fn file_conflict(&self, found: &[(Path, SecondVersion)]) -> Option<Trouble> {
        let (first, _) = found.first()?;
        let mut named = Vec::new();
        for (child, version) in found.iter().take(NAMED) {
            let SecondVersion { path, beside } = version;
            let beside = folder_of(self.children.disk().folder(), child).join(beside);
            named.push(if version.is_of_child() {
                format!("{child} now has the sent {path:?}, and its own is {beside:?}")
            } else {
                format!("{child} keeps its own {path:?}, and the sent one is {beside:?}")
            });
        }
        if found.len() > NAMED {
            named.push("there are more".into());
        }
        let message = format!("a file on {} has two versions: {}", self.own, named.join("; "));
        let mut trouble = TroubleKind::FileConflict.on(self.own.clone(), message);
        trouble.path = Some(first.clone());
        Some(trouble)
    }
}
