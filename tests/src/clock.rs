//! Sets the wall clock of one node, with libfaketime. Its other clocks stay as they are.

use std::fs;
use std::path::PathBuf;

use crate::cluster::Cluster;
use crate::needs;

/// The wall clock of a node.
pub struct FakeClock(PathBuf);

impl FakeClock {
    /// Starts the node again with a clock that can be set. Skips the test and returns `None` if the library is missing.
    pub async fn of(cluster: &mut Cluster, node: &str) -> Option<Self> {
        let folders = fs::read_dir("/usr/lib")
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path());
        let mut libraries = folders.map(|folder| folder.join("faketime/libfaketimeMT.so.1"));
        let Some(library) = libraries.find(|library| library.exists()) else {
            needs::skip("libfaketime is not installed (Debian: faketime)");
            return None;
        };
        let clock = Self(cluster.folder().join(format!("clock-of-{node}")));
        clock.set("+0");
        let process = cluster.node(node);
        process.kill();
        process.wait_for_guard();
        process.set_prefix(vec![
            "env".into(),
            format!("LD_PRELOAD={}", library.display()),
            format!("FAKETIME_TIMESTAMP_FILE={}", clock.0.display()),
            "FAKETIME_NO_CACHE=1".into(),
            "FAKETIME_DONT_FAKE_MONOTONIC=1".into(),
        ]);
        process.start();
        cluster.all_up().await;
        Some(clock)
    }

    /// Sets the clock to the true time plus an offset, such as `+2h`.
    ///
    /// # Panics
    /// If the setting cannot be written.
    pub fn set(&self, offset: &str) {
        let next = self.0.with_extension("next");
        fs::write(&next, offset)
            .and_then(|()| fs::rename(&next, &self.0))
            .expect("the file of the clock");
    }
}
